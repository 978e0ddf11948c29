//! `blixard vm update`.

use blixard_node::error::RequestError;
use blixard_node::ids::Generation;
use blixard_node::request::VmView;
use blixard_node::spec::VmSpec;

use super::args::Update;
use super::client::Client;
use super::error::CliError;
use super::image_pins::Pins;
use super::output::{Output, Show as _};
use super::plan::{Step, newest_spec};
use super::{source, view, wait};
use crate::hypervisor::microvm_nix::{self, NixSpec};
use crate::hypervisor::tool;

pub(super) async fn run(
    args: &Update,
    client: &mut Client,
    output: Output,
    wait: bool,
) -> Result<(), CliError> {
    if args.source.config.is_none() && args.source.flake.is_none() {
        let usage = "give the changed VM file with --config, or the flake with --flake";
        return Err(CliError::Usage(usage.into()));
    }
    let (name, spec) = source::read(&args.source, args.name.get().map(str::to_owned))?;
    let vm = client.get(name.as_str(), false).await?;
    let mut spec = lock_flake(&vm, spec, output).await;
    client.restart_timeout();
    if let Some(expected) = args.generation.filter(|expected| *expected != vm.generation.0) {
        let (expected, actual) = (Generation(expected), vm.generation);
        return Err(RequestError::GenerationConflict { name, expected, actual }.into());
    }
    let folder = source::folder_of(args.source.config.as_deref())?;
    Pins::new(args.dry_run).pin(client, output, &mut spec, Some(newest_spec(&vm)), &folder).await?;
    let level = client.status(false).await?.level;
    let step = Step::update(client, level, vm.clone(), spec.clone(), None).await?;
    let is_unchanged = step.changes.is_empty();
    let mut update = step.view();
    if !is_unchanged && !args.no_preview {
        update.packages = packages(&vm, &spec, output).await;
        client.restart_timeout();
    }
    if args.dry_run {
        output.show(&update);
    } else {
        execute(step, update, client, output, wait).await?;
    }
    if is_unchanged
        && vm.artifact.is_some()
        && vm.spec.payload.starts_with("flake")
        && tool::find("nix").is_none()
    {
        output.progress(
            "note: the hosts continue to run the first build of the flake. To run another commit, name it, \
             such as github:OWNER/REPO/COMMIT#NAME or git+https://…?rev=COMMIT#NAME",
        );
    }
    Ok(())
}

/// Updates a single VM, prints the result, and waits until the VM has its new spec.
pub(super) async fn execute(
    mut step: Step,
    update: view::Update,
    client: &mut Client,
    output: Output,
    wait: bool,
) -> Result<(), CliError> {
    step.send_spec(client, output).await?;
    step.send_start(client).await?;
    output.show(&view::Update { updated: !update.changes.is_empty(), generation: step.generation, ..update });
    if let Some(watch) = step.watch(false).filter(|_| wait)
        && let Some(vm) = wait::follow_one(client, output, watch).await?
    {
        output.progress(view::Vm::from(&vm).table(output.now()).trim_end());
    }
    Ok(())
}

/// The spec with the current commit of its flake, because a branch may have moved since the last
/// update. Needs Nix on this machine; without it, the first host determines the commit.
async fn lock_flake(vm: &VmView, new: VmSpec, output: Output) -> VmSpec {
    let is_flake = matches!(NixSpec::parse(&new.payload), Ok(NixSpec::Flake { locked: None, .. }));
    if new.hypervisor != "microvm-nix" || !is_flake || tool::find("nix").is_none() {
        return new;
    }
    let (old, pinned, mut locked) = (newest_spec(vm).clone(), vm.artifact.clone(), new.clone());
    let lock = move || {
        let options = microvm_nix::Options::of_host()?;
        microvm_nix::settle(&options, (&old, pinned.as_deref()), &mut locked).map(|()| locked)
    };
    let reason = match tokio::task::spawn_blocking(lock).await {
        Ok(Ok(locked)) => return locked,
        Ok(Err(reason)) => reason,
        Err(_) => "nix failed".into(),
    };
    output.progress(&format!(
        "cannot read the flake here, so the first host determines its commit: {}",
        reason.trim_end()
    ));
    new
}

/// The packages that differ between the old and the new build of a microvm.nix VM. None if they
/// cannot be built on this machine.
async fn packages(vm: &VmView, new: &VmSpec, output: Output) -> Option<String> {
    if [&*vm.spec, new].iter().any(|spec| spec.hypervisor != "microvm-nix") || vm.spec.payload == new.payload
    {
        return None;
    }
    let fail = |reason: &str| {
        output.progress(&format!("cannot compare the packages: {reason}"));
        None
    };
    if tool::find("nix").is_none() {
        return fail("nix is not installed on this machine");
    }
    let options = match microvm_nix::Options::of_host() {
        Ok(options) => options,
        Err(reason) => return fail(&reason),
    };
    output
        .progress("building the old and the new version to compare their packages (--no-preview skips this)");
    let (name, old, pinned, new) = (vm.name.clone(), vm.spec.clone(), vm.artifact.clone(), new.clone());
    let preview = move || microvm_nix::preview(&options, &name, (&old, pinned.as_deref()), &new);
    match tokio::task::spawn_blocking(preview).await {
        Ok(Ok(packages)) => Some(packages.trim_end().to_owned()),
        Ok(Err(reason)) => fail(reason.trim_end()),
        Err(_) => fail("the comparison failed"),
    }
}
