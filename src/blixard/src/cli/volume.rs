//! `blixard volume …`

use blixard_node::ids::{Generation, NodeId};
use blixard_node::request::{VolumeUsage, VolumeView};
use blixard_proto::v1::vm_service_client::VmServiceClient;
use blixard_proto::v1::{ChooseVolumesRequest, VolumesRequest};
use comfy_table::Cell;
use serde::Serialize;

use super::args::VolumeCommand;
use super::client::{Client, bad_answer};
use super::error::{CliError, Exit};
use super::output::{Output, Show, memory, trimmed};
use super::view::rfc3339;
use super::vm::check_name;
use super::volume_copies;

/// `volume list`. Scripts read these fields: add new ones, but never rename or remove any.
#[derive(Clone, Debug, Serialize)]
pub(super) struct VolumeList {
    revision: u64,
    pub(super) volumes: Vec<Volumes>,
}

impl VolumeList {
    /// Whether this host keeps some of the volumes.
    pub(super) fn has(&self, host: NodeId) -> bool {
        self.volumes.iter().any(|volumes| volumes.node == host.0)
    }
}

/// The volumes of a VM on one host.
#[derive(Clone, Debug, Serialize)]
pub(super) struct Volumes {
    vm: String,
    pub(super) node: u64,
    bytes: u64,
    /// RFC 3339.
    written: String,
    #[serde(skip)]
    written_ms: u64,
    usage: &'static str,
}

impl Volumes {
    fn usage_in_words(&self) -> &'static str {
        match self.usage {
            "used" => "used by the VM",
            "old" => "not used: the VM has others",
            "unclear" => "choose with \"blixard volume choose\"",
            _ => "not used: there is no such VM",
        }
    }

    /// The line for `vm status`.
    pub(super) fn summary(&self, output: Output) -> String {
        let (size, written) = (memory(self.bytes.div_ceil(1 << 20)), output.ago(self.written_ms));
        format!("node {}, {size}, last written {written}, {}", self.node, self.usage_in_words())
    }
}

pub(super) async fn run(command: VolumeCommand, mut client: Client, output: Output) -> Exit {
    let result = match &command {
        VolumeCommand::List { vm, stale } => {
            list(&mut client, vm.as_deref(), *stale).await.map(|list| output.show(&list))
        }
        VolumeCommand::Choose { vm, host } => {
            choose(&mut client, vm, *host, None).await.map(|list| output.show(&list))
        }
        command => volume_copies::run(command, &mut client, output).await,
    };
    match result {
        Ok(()) => Exit::Ok,
        Err(error) => {
            output.fail(&error, None);
            error.exit()
        }
    }
}

pub(super) async fn list(client: &mut Client, vm: Option<&str>, stale: bool) -> Result<VolumeList, CliError> {
    let vm = vm.map(check_name).transpose()?.map(|name| name.to_string()).unwrap_or_default();
    let request = VolumesRequest { vm, stale };
    let answer = client
        .call(|channel| {
            let request = request.clone();
            async move { VmServiceClient::new(channel).volumes(request).await }
        })
        .await
        .map_err(|error| error.of_read(stale))?;
    let volumes = answer.volumes.into_iter().map(|volumes| {
        let view = VolumeView::try_from(volumes).map_err(bad_answer)?;
        Ok(Volumes {
            vm: view.vm.to_string(),
            node: view.node.0,
            bytes: view.bytes,
            written: rfc3339(view.written.0),
            written_ms: view.written.0,
            usage: match view.usage {
                VolumeUsage::Used => "used",
                VolumeUsage::Old => "old",
                VolumeUsage::Unclear => "unclear",
                VolumeUsage::Deleted => "deleted",
            },
        })
    });
    Ok(VolumeList { revision: answer.revision, volumes: volumes.collect::<Result<_, CliError>>()? })
}

/// With a generation, the choice fails if the VM was started or changed since.
pub(super) async fn choose(
    client: &mut Client,
    vm: &str,
    host: NodeId,
    generation: Option<Generation>,
) -> Result<VolumeList, CliError> {
    let name = check_name(vm)?;
    client
        .write(|channel, id| {
            let request = ChooseVolumesRequest {
                id: Some(id),
                vm: name.to_string(),
                node: host.0,
                generation: generation.map(|generation| generation.0),
            };
            async move { VmServiceClient::new(channel).choose_volumes(request).await }
        })
        .await?;
    list(client, Some(vm), false).await
}

impl Show for VolumeList {
    fn table(&self, output: Output) -> String {
        if self.volumes.is_empty() {
            return "No host keeps volumes.\n".into();
        }
        let mut table = output.new_table(&["VM", "NODE", "SIZE", "LAST WRITTEN", "USE"]);
        for volumes in &self.volumes {
            table.add_row(vec![
                Cell::new(&volumes.vm),
                Cell::new(volumes.node),
                Cell::new(memory(volumes.bytes.div_ceil(1 << 20))),
                Cell::new(output.ago(volumes.written_ms)),
                Cell::new(volumes.usage_in_words()),
            ]);
        }
        trimmed(&table)
    }
}
