//! `blixard vm list` and `blixard vm status`.

use blixard_node::request::VmView;
use blixard_node::spec::Wanted;
use blixard_proto::v1::ListVmsRequest;

use super::args::Query;
use super::client::{Client, bad_answer};
use super::error::{CliError, Exit};
use super::output::{Format, Output};
use super::plan::visible_spec;
use super::view;
use super::vm::{fail, first};
use super::vm_file::{self, VmFile};
use super::vm_storage::StorageReader;
use crate::hypervisor::image_store::{Reference, Source};

pub(super) async fn list(client: &mut Client, output: Output, query: &Query) -> Result<(), CliError> {
    // Tables do not show payloads, which may be most of the data.
    let without_payloads = output.is_table() || output.format() == Format::Name;
    let page = ListVmsRequest { stale: query.stale, without_payloads, ..Default::default() };
    if output.format() == Format::Toml {
        let (_, mut vms) = client.list(page, |vm| vm).await?;
        vms.retain(|vm| query.names.selects(vm) && !vm.deleting);
        print_file(&vms, output)?;
    } else {
        let (revision, vms) =
            client.list(page, |vm| query.names.selects(&vm).then(|| view::Vm::from(&vm))).await?;
        output.show(&view::VmList { revision, vms: vms.into_iter().flatten().collect() });
    }
    if query.stale {
        client.warn_of_stale_vms();
    }
    Ok(())
}

pub(super) async fn status(client: &mut Client, output: Output, query: &Query) -> Exit {
    if output.format() == Format::Toml {
        // A file that lacks a VM could make `apply --prune` delete it.
        let vms = client.each(query.names.all(), async |client, name| client.get(&name, query.stale).await);
        let vms: Result<Vec<_>, _> = vms.await.into_iter().collect();
        let printed = vms.and_then(|vms| print_file(&vms, output));
        return printed.map_or_else(|error| fail(output, &error.of_read(query.stale), None), |()| Exit::Ok);
    }
    let mut exit = Exit::Ok;
    let mut vms = Vec::new();
    let mut reader = StorageReader::default();
    for name in query.names.all() {
        match detail(client, &name, query.stale).await {
            Ok(vm) => {
                let storage = reader.read(client, &name, query.stale).await;
                vms.push(view::VmDetail { storage, ..vm });
            }
            Err(error) => exit = first(exit, fail(output, &error.of_read(query.stale), Some(&name))),
        }
    }
    output.show_each(&vms);
    if query.stale && !vms.is_empty() {
        client.warn_of_stale_vms();
    }
    exit
}

pub(super) async fn detail(client: &mut Client, name: &str, stale: bool) -> Result<view::VmDetail, CliError> {
    let vm = client.get(name, stale).await?;
    let events = client.events(&[name.to_owned()], stale).await?;
    let events = events.into_iter().flatten().next().map(|(_, events)| events);
    Ok(view::VmDetail::new(view::Vm::from(&vm), &events.unwrap_or_default()))
}

/// The file for which `apply` would change nothing.
pub(super) fn file_of(vm: &VmView) -> Result<VmFile, CliError> {
    let spec = visible_spec(vm)?.clone();
    // This program stores only pinned images. Applying such a file would upload a file that somebody else has chosen.
    if let Some(image @ Reference { source: Source::File(_), pin: None, .. }) = Reference::of_vm(&spec) {
        return Err(CliError::WrongState(format!(
            "VM \"{}\" names the file {image} of this machine as its image: update or delete that VM",
            vm.name
        )));
    }
    Ok(VmFile { name: Some(vm.name.to_string()), spec, start: vm.wanted == Wanted::Running })
}

fn print_file(vms: &[VmView], output: Output) -> Result<(), CliError> {
    let files: Vec<_> = vms.iter().map(file_of).collect::<Result<_, _>>()?;
    output.print(&vm_file::print(&files).map_err(bad_answer)?);
    Ok(())
}
