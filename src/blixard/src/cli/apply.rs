//! `blixard apply`: makes the cluster's VMs match files.

mod files;
mod send;
mod view;

use std::collections::{BTreeMap, BTreeSet};
use std::path::PathBuf;

use blixard_node::request::VmView;
use blixard_node::spec::{VmName, VmSpec};
use blixard_proto::v1::ListVmsRequest;
use clap::Args;

use super::args::ClientArgs;
use super::client::Client;
use super::error::{CliError, Exit};
use super::image_pins::Pins;
use super::output::Output;
use super::plan::{Step, newest_spec, visible_spec};
use super::selection::{has_labels, pair, show_labels};
use super::vm_file::VmFile;
use super::{source, vm};
use files::Files;

const AFTER_HELP: &str = "\
VMs with the same label \"group\" restart one at a time. Each must be healthy before the next, and the \
first failure stops the roll-out. It continues if you end this command.

Exit codes with --dry-run: 0 no changes, 2 changes, any other an error.";

/// Arguments of `blixard apply`.
#[derive(Args, Clone, Debug)]
#[command(after_help = AFTER_HELP)]
pub(super) struct ApplyArgs {
    /// VM files, or folders with .toml files; - reads standard input
    #[arg(value_name = "PATH", required_unless_present = "files")]
    paths: Vec<PathBuf>,
    /// File or folder (same as the positional argument); may be repeated
    #[arg(long = "file", short, value_name = "PATH")]
    files: Vec<PathBuf>,
    /// Print the plan, but change nothing
    #[arg(long, env = "BLIXARD_DRY_RUN")]
    dry_run: bool,
    /// Only VMs with this label; may be repeated
    #[arg(long = "label", short, value_name = "KEY=VALUE", value_delimiter = ',', value_parser = pair)]
    labels: Vec<(String, String)>,
    /// Delete the VMs that have the label and are in no file, with their disks
    #[arg(long, requires = "labels")]
    prune: bool,
    /// With --prune: leave the disks of deleted VMs on their hosts
    #[arg(long, env = "BLIXARD_KEEP_VOLUMES")]
    keep_volumes: bool,
    /// With --prune: also continue if it deletes every existing VM with the label
    #[arg(long, requires = "prune")]
    yes: bool,
    #[command(flatten)]
    client: ClientArgs,
}

struct Plan {
    /// In the order of the names.
    steps: Vec<Step>,
    pruned: Vec<VmView>,
    keep_volumes: bool,
}

/// Whether arguments that cannot be parsed are those of `apply --dry-run`.
pub(super) fn is_dry_run(args: &[String]) -> bool {
    let is_dry =
        args.iter().any(|arg| arg.starts_with("--dry")) || std::env::var_os("BLIXARD_DRY_RUN").is_some();
    is_dry && args.get(1).is_some_and(|command| command == "apply")
}

pub(super) async fn run(args: ApplyArgs) -> Exit {
    let output = super::output(&args.client);
    let (plan, mut client) = match prepare(&args, output).await {
        Ok(prepared) => prepared,
        Err(error) if args.dry_run => return vm::fail(output, &CliError::NoPlan(Box::new(error)), None),
        Err(error) => return vm::fail(output, &error, None),
    };
    let shown = view::Plan::new(&plan, args.dry_run);
    output.show(&shown);
    if args.dry_run {
        return if shown.vms.is_empty() { Exit::Ok } else { Exit::CHANGES };
    }
    let exit = send::run(plan, &mut client, output, !args.client.no_wait).await;
    if exit == Exit::Ok && !shown.vms.is_empty() {
        output.progress(if args.client.no_wait {
            "All changes are accepted."
        } else {
            "All changes are applied."
        });
    }
    exit
}

/// Checks all files, and compares them with the cluster. Changes no VM.
async fn prepare(args: &ApplyArgs, output: Output) -> Result<(Plan, Client), CliError> {
    let mut files = files::read(args.paths.iter().chain(&args.files))?;
    if !files.values().any(|(_, vm)| has_labels(&vm.spec, &args.labels)) {
        let labels = show_labels(&args.labels);
        return Err(CliError::Usage(format!(
            "no VM in the files has {labels}: check the path and the label"
        )));
    }
    let mut client = super::client(&args.client, output).await?;
    let counts = |vm: &VmView| files.contains_key(&vm.name) || args.prune && is_managed(vm, args);
    let (_, vms) =
        client.list(ListVmsRequest::default(), |vm| counts(&vm).then(|| (vm.name.clone(), vm))).await?;
    let vms: BTreeMap<VmName, VmView> = vms.into_iter().flatten().collect();
    let pruned = pruned(args, &files, &vms)?;
    files.retain(|_, (_, vm)| has_labels(&vm.spec, &args.labels));
    let steps = compare(&mut client, output, files, vms, args.dry_run).await?;
    Ok((Plan { steps, pruned, keep_volumes: args.keep_volumes }, client))
}

fn is_managed(vm: &VmView, args: &ApplyArgs) -> bool {
    !vm.deleting && has_labels(newest_spec(vm), &args.labels)
}

fn pruned(args: &ApplyArgs, files: &Files, vms: &BTreeMap<VmName, VmView>) -> Result<Vec<VmView>, CliError> {
    let managed = vms.values().filter(|vm| args.prune && is_managed(vm, args));
    let (kept, pruned): (Vec<_>, Vec<_>) = managed.partition(|vm| files.contains_key(&vm.name));
    if let Some(vm) = pruned.first().filter(|_| kept.is_empty() && !args.yes) {
        let (labels, name) = (show_labels(&args.labels), &vm.name);
        return Err(CliError::Usage(format!(
            "--prune would delete every existing VM with {labels}, such as \"{name}\": check the path, or add --yes"
        )));
    }
    Ok(pruned.into_iter().cloned().collect())
}

async fn compare(
    client: &mut Client,
    output: Output,
    files: Files,
    mut vms: BTreeMap<VmName, VmView>,
    dry_run: bool,
) -> Result<Vec<Step>, CliError> {
    let cluster = client.status(false).await?;
    let hypervisors: BTreeSet<&str> = files.values().map(|(_, vm)| &*vm.spec.hypervisor).collect();
    for warning in hypervisors.into_iter().filter_map(|name| vm::missing_hypervisor(name, &cluster)) {
        output.progress(&warning);
    }
    let may_start: Vec<bool> = files.values().map(|(_, vm)| vm.start).collect();
    let (mut pins, mut pairs) = (Pins::new(dry_run), Vec::new());
    for (name, (path, mut file)) in files {
        let vm = vms.remove(&name);
        let current = vm.as_ref().map(visible_spec).transpose()?;
        pins.pin(client, output, &mut file.spec, current, &source::folder_of(Some(&path))?).await?;
        if let Some(payload) = current.and_then(|current| with_current_lock(&file.spec, current)) {
            file.spec.payload = payload;
        }
        pairs.push((name, file, vm));
    }
    let steps = client.each(pairs, async |client, (name, VmFile { spec, start, .. }, vm)| match vm {
        None => Step::create(name, spec, start),
        Some(vm) => Step::update(client, cluster.level, vm, spec, Some(start)).await,
    });
    let mut steps: Vec<Step> = steps.await.into_iter().collect::<Result<_, _>>()?;
    // A VM may have exited because of the spec that the others of its group are about to get.
    let groups: BTreeSet<String> = steps.iter().filter_map(send::rolls_out_in).collect();
    for (step, may_start) in steps.iter_mut().zip(may_start) {
        step.starts |=
            may_start && step.has_exited() && step.spec.group().is_some_and(|group| groups.contains(group));
    }
    Ok(steps)
}

/// The payload with the commit that `vm update` has chosen for the same flake.
fn with_current_lock(spec: &VmSpec, current: &VmSpec) -> Option<String> {
    let table = |spec: &VmSpec| {
        (spec.hypervisor == "microvm-nix").then(|| spec.payload.parse::<toml::Table>().ok())?
    };
    let (mut new, mut old) = (table(spec)?, table(current)?);
    new.entry("locked").or_insert(old.remove("locked")?);
    (new.get("flake") == old.get("flake")).then(|| new.to_string())
}
