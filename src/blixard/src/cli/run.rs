//! `blixard run`: composes a VM file from options, and applies it.

use std::net::IpAddr;
use std::path::{Path, PathBuf};

use blixard_node::error::RequestError;
use blixard_node::spec::VmSpec;
use clap::Args;
use toml::{Table, Value};

use super::args::memory;
use super::client::Client;
use super::error::CliError;
use super::image_pins::Pins;
use super::output::{self, Output};
use super::plan::Step;
use super::selection::pair;
use super::vm::{check_name, missing_hypervisor};
use super::{source, view, vm_file, wait};
use crate::hypervisor::image_store::Kind;

const AFTER_HELP: &str = "\
Example: blixard run debian/13 web --memory 2GiB --ssh-key ~/.ssh/id_ed25519.pub -p 8080:80

\"blixard vm show NAME -o toml\" prints the VM file that the options stand for.";

/// Arguments of `blixard run`.
#[derive(Args, Clone, Debug)]
#[command(after_help = AFTER_HELP)]
pub(super) struct RunArgs {
    /// A name such as debian/13, a file, an HTTPS URL with #sha256=HEX, or an OCI image such as docker:nginx
    #[arg(value_name = "IMAGE")]
    image: String,
    /// Name of the new VM: 1 to 63 of a-z, 0-9 and '-'
    #[arg(value_name = "NAME")]
    pub(super) name: String,
    /// For OCI images: the command to run instead of the image's own
    #[arg(last = true, value_name = "COMMAND")]
    command: Vec<String>,
    /// Virtual CPUs
    #[arg(long, alias = "vcpus", value_name = "N", default_value_t = 1)]
    cpus: u32,
    /// Memory, such as 512MiB or 2GiB
    #[arg(long, short, value_name = "SIZE", default_value = "1GiB", value_parser = memory)]
    memory: u64,
    /// Size of the root disk, such as 20GiB
    #[arg(long, value_name = "SIZE")]
    disk: Option<String>,
    /// Let the VM start on another host with a new root disk if its host is lost
    #[arg(long)]
    ephemeral: bool,
    /// Forward a port of the host, such as 8080:80 or 53:53/udp; may be repeated
    #[arg(long = "port", short, alias = "publish", value_name = "HOST:GUEST")]
    ports: Vec<String>,
    /// Address of the host for the forwarded ports [default: 127.0.0.1]
    #[arg(long, value_name = "ADDR")]
    listen: Option<IpAddr>,
    /// With "private", other VMs also reach this one as NAME.internal
    #[arg(long, value_name = "KIND", default_value = "user", value_parser = ["user", "private"])]
    network: String,
    /// File with public SSH keys that may log in; may be repeated
    #[arg(long = "ssh-key", value_name = "FILE")]
    ssh_keys: Vec<PathBuf>,
    /// File with user data for cloud-init
    #[arg(long, value_name = "FILE")]
    user_data: Option<PathBuf>,
    /// Environment variable of the guest, which all operators can read; may be repeated
    #[arg(long, short, value_name = "KEY=VALUE", value_parser = pair)]
    env: Vec<(String, String)>,
    /// Secret of the guest, from a file; may be repeated
    #[arg(long = "secret", value_name = "NAME=FILE", value_parser = pair)]
    secrets: Vec<(String, String)>,
    /// Label of the VM; may be repeated
    #[arg(long = "label", short, value_name = "KEY=VALUE", value_delimiter = ',', value_parser = pair)]
    labels: Vec<(String, String)>,
    /// Health check: ssh, agent, tcp:PORT, an http URL, or none [default: ssh with cloud-init, else none]
    #[arg(long, value_name = "CHECK")]
    wait: Option<String>,
    /// When to start the VM again [default: on-failure for OCI images, else always]
    #[arg(long, value_name = "POLICY", value_parser = ["always", "on-failure", "never"])]
    restart: Option<String>,
    /// Use a node on this machine, whatever --server says, and start one if there is none
    #[arg(long)]
    pub(super) local: bool,
}

pub(super) async fn run(
    args: &RunArgs,
    client: &mut Client,
    output: Output,
    wait: bool,
) -> Result<(), CliError> {
    let (name, folder, cloud_init) = (check_name(&args.name)?, source::folder_of(None)?, args.cloud_init()?);
    // A download can take minutes, so all other mistakes come first.
    let guess = if args.command.is_empty() { Kind::Disk } else { Kind::Oci };
    let draft = read(&args.file((args.image.clone(), guess), &cloud_init)?, &folder)?;
    let cluster = client.status(false).await?;
    if let Some(reason) = missing_hypervisor(&draft.hypervisor, &cluster) {
        return Err(CliError::WrongState(format!("{reason} Nothing was created.")));
    }
    let existing = client.find(name.as_str()).await?;
    let exists = || CliError::from(RequestError::VmExists { name: name.clone() });
    let mut pins = Pins::new(existing.is_some());
    let image = pins.resolve(client, output, &args.image, &folder).await;
    let image = image.map_err(|error| if existing.is_some() { exists() } else { error })?;
    let mut file = args.file(image, &cloud_init)?;
    // Not in the draft, because a pipe can be read only once.
    file.extend(table_of(&args.secrets).map(|secrets| ("secrets".to_owned(), secrets)));
    let mut spec = read(&file, &folder)?;
    pins.pin(client, output, &mut spec, None, &folder).await?;
    // The same command again continues where it was interrupted.
    let mut step = match existing {
        None => Step::create(name.clone(), spec, true)?,
        Some(vm) => Step::update(client, cluster.level, vm, spec, Some(true)).await?,
    };
    if !step.changes.is_empty() {
        return Err(exists());
    }
    step.send_spec(client, output).await?;
    step.send_start(client).await?;
    let vm = match step.watch(true).filter(|_| wait) {
        Some(watch) => wait::follow_one(client, output, watch).await?,
        None => client.find(name.as_str()).await?,
    };
    vm.iter().for_each(|vm| output.now().show(&view::Vm::from(vm)));
    Ok(())
}

fn read(file: &Table, folder: &Path) -> Result<VmSpec, CliError> {
    // The user has never seen the file, so the place of an error would not help.
    vm_file::read("", &file.to_string(), folder)
        .map(|vm| vm.spec)
        .map_err(|error| CliError::Usage(error.message))
}

impl RunArgs {
    fn cloud_init(&self) -> Result<Table, CliError> {
        let keys: Vec<_> = self.ssh_keys.iter().map(|file| public_keys(file)).collect::<Result<_, _>>()?;
        let user_data = self.user_data.as_deref().map(source::read_text).transpose()?;
        Ok(table([("ssh_keys", list_of(&keys.concat())), ("user_data", user_data.map(Value::from))]))
    }

    /// The VM file, without secrets.
    fn file(&self, (image, kind): (String, Kind), cloud_init: &Table) -> Result<Table, CliError> {
        let is_oci = kind == Kind::Oci;
        if is_oci && !cloud_init.is_empty() {
            let usage =
                "OCI images, which take a command, have no cloud-init: remove --ssh-key and --user-data";
            return Err(CliError::Usage(usage.into()));
        }
        if !is_oci && !self.command.is_empty() {
            let image = &self.image;
            return Err(CliError::Usage(format!(
                "{image} is no OCI image: remove the command, and use \"blixard exec\""
            )));
        }
        let has_cloud_init = kind == Kind::Disk || !cloud_init.is_empty() || !is_oci && !self.env.is_empty();
        let wait = self.wait.as_deref().or(has_cloud_init.then_some("ssh")).filter(|check| *check != "none");
        let qemu = table([
            ("image", Some(image.into())),
            ("disk", self.disk.as_deref().map(Value::from)),
            ("ephemeral", self.ephemeral.then_some(Value::Boolean(true))),
            ("command", list_of(&self.command)),
            ("env", table_of(&self.env)),
            ("network", Some(self.network.as_str().into())),
            ("listen", self.listen.map(|address| address.to_string().into())),
            ("guest_agent", (has_cloud_init || wait == Some("agent")).then_some(Value::Boolean(true))),
            ("cloud_init", has_cloud_init.then(|| cloud_init.clone().into())),
        ]);
        Ok(table([
            ("vcpus", Some(self.cpus.into())),
            ("memory", Some(output::memory(self.memory).into())),
            ("ports", list_of(&self.ports)),
            ("wait", wait.map(Value::from)),
            // The default check is for the boot. Nobody expects that a guest is killed when its sshd stops.
            ("unhealthy_after", wait.filter(|_| self.wait.is_none()).map(|_| "24h".into())),
            ("restart", self.restart.as_deref().or(is_oci.then_some("on-failure")).map(Value::from)),
            ("labels", table_of(&self.labels)),
            ("qemu", Some(qemu.into())),
        ]))
    }
}

fn public_keys(file: &Path) -> Result<Vec<String>, CliError> {
    let text = source::read_text(file)?;
    let lines = text.lines().map(str::trim).filter(|line| !line.is_empty() && !line.starts_with('#'));
    let keys: Vec<String> = lines.map(String::from).collect();
    if keys.is_empty() || text.contains("PRIVATE KEY") {
        return Err(CliError::Usage(format!(
            "{} is no public key: name the file that ends in .pub",
            file.display()
        )));
    }
    Ok(keys)
}

fn table<const N: usize>(keys: [(&str, Option<Value>); N]) -> Table {
    keys.into_iter().filter_map(|(key, value)| Some((key.to_owned(), value?))).collect()
}

fn list_of(items: &[String]) -> Option<Value> {
    (!items.is_empty()).then(|| items.to_vec().into())
}

fn table_of(pairs: &[(String, String)]) -> Option<Value> {
    let table: Table = pairs.iter().map(|(key, value)| (key.clone(), value.as_str().into())).collect();
    (!table.is_empty()).then(|| table.into())
}
