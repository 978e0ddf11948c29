//! `blixard disk-server`: the fence of a pool, on the storage server that has its disks.

use std::path::PathBuf;

use clap::{Args, Subcommand};

use super::error::{CliError, Exit};
use super::output::{Format, Output};
use crate::hypervisor::pools::disk_server::DiskServer;
use crate::hypervisor::volumes::Size;

/// Arguments of `blixard disk-server`.
#[derive(Args, Clone, Debug)]
pub(super) struct DiskServerArgs {
    #[command(subcommand)]
    command: DiskServerCommand,
    /// Folder with the disks
    #[arg(long, value_name = "DIR", default_value = "/var/lib/blixard-disks", global = true)]
    folder: PathBuf,
    /// QMP socket of qemu-storage-daemon
    #[arg(long, value_name = "PATH", default_value = "/run/blixard-disks/monitor.sock", global = true)]
    monitor: PathBuf,
}

#[derive(Clone, Debug, Subcommand)]
enum DiskServerCommand {
    /// Give a disk to one run of its VM, and close it for all earlier runs
    Open {
        /// The disk, as VM.VOLUME
        disk: String,
        /// The run, such as vm12.e3
        run: String,
        /// Size with which a new disk is created, such as 10GiB; a larger one enlarges the disk
        #[arg(value_parser = |text: &str| Size::try_from(text.to_owned()))]
        size: Option<Size>,
    },
    /// Open all disks for their last runs, after qemu-storage-daemon has started
    Reopen,
}

pub(super) fn run(args: DiskServerArgs) -> Exit {
    let output = Output::new(Format::Table, 0);
    let server = DiskServer { folder: args.folder, monitor: args.monitor };
    let done = match args.command {
        DiskServerCommand::Open { disk, run, size } => {
            server.open(&disk, &run, size).map(|()| format!("{disk} is open for {run}"))
        }
        DiskServerCommand::Reopen => reopen(&server, output),
    };
    match done {
        Ok(text) => {
            output.progress(&text);
            Exit::Ok
        }
        Err(reason) => {
            let error = CliError::DiskNotOpened { reason };
            output.fail(&error, None);
            error.exit()
        }
    }
}

/// A disk that stays closed is only a warning. After an error, systemd would stop the server of all disks.
fn reopen(server: &DiskServer, output: Output) -> Result<String, String> {
    let mut opened = Vec::new();
    for (disk, result) in server.reopen()? {
        match result {
            Ok(()) => opened.push(disk),
            Err(reason) => output.progress(&format!("warning: the disk {disk} stays closed: {reason}")),
        }
    }
    Ok(if opened.is_empty() {
        "no disk was opened".into()
    } else {
        format!("open again: {}", opened.join(", "))
    })
}
