//! The `microvm-nix` backend: VMs that microvm.nix builds, from a flake or from a NixOS module in
//! the VM file.
//!
//! ```text
//! STATE/nix/web/current           store path of the last preparation
//! STATE/nix/web/roots/HASH-NAME   links that protect store paths from garbage collection
//! STATE/nix/web/source-HASH/      generated flake around a NixOS module
//! STATE/volumes/web/              working directory of the VM, with its volumes and sockets
//! ```
//!
//! All hosts build the same store path: see [`Artifact`].

mod artifact;
mod conflicting_units;
mod gc_roots;
mod module_flake;
mod nix_cli;
mod nix_error;
mod preview;
mod runner;
mod spec;
mod user_network;

use std::fs;
use std::hash::{DefaultHasher, Hash, Hasher};
use std::io::{self, Write};
use std::os::unix::fs::OpenOptionsExt;
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use blixard_node::spec::VmName;
use tracing::warn;

pub use artifact::Artifact;
pub use conflicting_units::enabled_units;
pub use nix_cli::Options;
pub use preview::{diff_closures, preview, settle};
pub use spec::NixSpec;
pub(crate) use spec::NixTable;

use super::backend::{Backend, Vm};
use super::passt;
use super::run_dir::Plan;
use super::volumes::{self, create_private_folder, explain_error};
use gc_roots::GcRoots;
use nix_cli::NixCli;
use runner::Runner;

/// Default flake for microvm.nix and nixpkgs: microvm.nix of August 2026, with the nixpkgs of its
/// lock file.
pub const BASE: &str = "github:microvm-nix/microvm.nix/71beea0076cd46dafcee97a5a2e7d00cbba5bd2f";

const PROBE_TIMEOUT: Duration = Duration::from_secs(5);

/// Time limit for comparing two store paths.
const DIFF_TIMEOUT: Duration = Duration::from_secs(30);

#[derive(Debug)]
pub struct MicrovmNix {
    state_dir: PathBuf,
    /// An error if this host's settings for Nix are invalid.
    nix: Result<NixCli, String>,
}

impl MicrovmNix {
    /// A backend with its files in a hypervisor's state folder, and the Nix settings of this host.
    #[must_use]
    pub fn new(state_dir: &Path) -> Self {
        Self::build_with(state_dir, Options::of_host())
    }

    /// Like [`MicrovmNix::new`], with the given settings.
    #[must_use]
    pub fn with(state_dir: &Path, options: Options) -> Self {
        Self::build_with(state_dir, Ok(options))
    }

    fn build_with(state_dir: &Path, options: Result<Options, String>) -> Self {
        // Nix and the VMs have other working directories than this process.
        let state_dir = std::path::absolute(state_dir).unwrap_or_else(|_| state_dir.into());
        Self { state_dir, nix: options.map(|options| NixCli { options }) }
    }

    fn nix(&self) -> Result<&NixCli, String> {
        self.nix.as_ref().map_err(Clone::clone)
    }

    fn roots(&self, name: &VmName) -> GcRoots {
        GcRoots::new(&self.state_dir, name)
    }

    fn workdir(&self, name: &VmName) -> PathBuf {
        volumes::folder(&self.state_dir, name)
    }

    /// Builds the VM, or fetches it from the store or a cache, and protects it from garbage
    /// collection.
    fn build(&self, vm: Vm<'_>) -> Result<Artifact, String> {
        let nix = self.nix()?;
        let until = Instant::now() + nix.options.patience;
        let spec = NixSpec::parse(&vm.spec.payload)?;
        let roots = self.roots(vm.name);
        create_private_folder(&roots.folder())?;
        let pinned = vm.artifact.map(Artifact::parse).transpose()?;
        if let Some(pinned) = &pinned
            && nix.realise(&pinned.path, &roots.link(&pinned.path), until).is_ok()
        {
            return Ok(pinned.clone());
        }
        let (reference, locked) = match &spec {
            NixSpec::Flake { reference, locked, .. } => (reference, locked.clone()),
            NixSpec::File { base, .. } => (base.as_ref().unwrap_or(&nix.options.base), None),
        };
        let locked = match pinned.as_ref().map(|pinned| pinned.locked.clone()).or(locked) {
            Some(locked) => locked,
            None => nix.lock(reference, until)?,
        };
        // A flake must lock its own inputs, or hosts would build different things. The generated
        // flake has only the base as its input, and names that in its locked form.
        let (flake, configuration, lock_option) = match &spec {
            NixSpec::Flake { name, .. } => {
                (locked.clone(), name.as_deref().unwrap_or(vm.name.as_str()), "--no-update-lock-file")
            }
            NixSpec::File { text, .. } => {
                let folder = self.write_module_flake(vm, text, &locked)?;
                (format!("path:{}", folder.display()), module_flake::CONFIGURATION, "--no-write-lock-file")
            }
        };
        let installable =
            format!("{flake}#nixosConfigurations.\"{configuration}\".config.microvm.declaredRunner");
        let path = nix.build(&installable, &roots.draft(), lock_option, until)?;
        let result = match pinned {
            Some(pinned) if pinned.path != path => Err(format!(
                "this host builds {} from {locked}, but the VM is pinned to {}: the systems or the Nix versions of the \
                 hosts differ; use labels to keep the VM on hosts of one kind, or share a binary cache",
                path.display(),
                pinned.path.display()
            )),
            _ => nix.realise(&path, &roots.link(&path), until),
        };
        let _ = fs::remove_file(roots.draft());
        result.map(|()| Artifact { path, locked })
    }

    /// Writes the flake around a module. The folder's name is a hash of the content, so that two
    /// builds at the same time do not mix.
    fn write_module_flake(&self, vm: Vm<'_>, module: &str, base: &str) -> Result<PathBuf, String> {
        let flake = module_flake::text(vm.name, vm.spec.resources, &vm.spec.ports, base);
        let mut hasher = DefaultHasher::new();
        (&flake, module).hash(&mut hasher);
        let folder = self.roots(vm.name).source(hasher.finish());
        create_private_folder(&folder)?;
        for (file, text) in [("flake.nix", flake.as_str()), (module_flake::MODULE, module)] {
            write(&folder.join(file), text)
                .map_err(|error| explain_error(&format!("cannot write {file}"), &folder, &error))?;
        }
        Ok(folder)
    }

    /// Logs what changed since the last preparation.
    fn log_change(&self, name: &VmName, path: &Path) {
        let Some(old) = self.roots(name).current().filter(|old| old != path) else { return };
        let diff = self.nix().map(|nix| nix.diff(&old, path, Instant::now() + DIFF_TIMEOUT));
        let diff = match diff {
            Ok(Ok(diff)) if !diff.is_empty() => format!(":\n{diff}"),
            // No package changed its version, or the old path was removed from the store.
            _ => String::new(),
        };
        tracing::info!(%name, old = %old.display(), new = %path.display(), "built a new version{diff}");
    }
}

impl Backend for MicrovmNix {
    fn name(&self) -> &'static str {
        "microvm-nix"
    }

    fn probe(&self) -> Result<String, String> {
        let until = Instant::now() + PROBE_TIMEOUT;
        let nix = self.nix()?;
        let version = nix.version(until)?;
        let store = nix.find_store(until)?;
        let mut description = format!("{version}, builds into {}", store.display());
        for unit in enabled_units() {
            description += &format!("; {unit} is enabled on this host: a VM of that name is refused here");
        }
        Ok(description)
    }

    fn is_slow(&self, _vm: Vm<'_>) -> bool {
        true
    }

    fn prepare(&self, vm: Vm<'_>) -> Result<Option<String>, String> {
        vm.refuse_secrets()?;
        conflicting_units::check(Path::new("/"), vm.name)?;
        let artifact = self.build(vm)?;
        if Runner::read(&artifact.path)?.safe_script(true).is_some() {
            // `plan` must not wait for this.
            let _ = passt::cached();
        }
        create_private_folder(&self.workdir(vm.name))?;
        self.log_change(vm.name, &artifact.path);
        let roots = self.roots(vm.name);
        roots
            .set_current(&artifact.path)
            .map_err(|error| explain_error("cannot write a file", &roots.folder(), &error))?;
        roots.remove_unused(&self.state_dir);
        artifact.to_text().map(Some)
    }

    fn plan(&self, vm: Vm<'_>) -> Result<Plan, String> {
        NixSpec::parse(&vm.spec.payload)?;
        let path = match vm.artifact {
            Some(artifact) => Artifact::parse(artifact)?.path,
            None => self.roots(vm.name).current().ok_or("the VM was not prepared on this host")?,
        };
        let runner = Runner::read(&path)?;
        let workdir = self.workdir(vm.name);
        let (script, network) = connect(&runner, vm.name)?;
        Ok(Plan {
            gateway: None,
            command: runner.command(script),
            env: vm.env(),
            control: runner.control(&workdir),
            before: runner.before(),
            beside: runner.beside(),
            after: runner.after(),
            workdir,
            network,
        })
    }

    fn purge(&self, name: &VmName) -> Result<(), String> {
        volumes::purge(&self.roots(name).folder())?;
        volumes::purge(&self.workdir(name))
    }
}

/// The start script of a VM with an interface of the type `user`, and the command that connects the
/// VM to the network.
fn connect(runner: &Runner, name: &VmName) -> Result<(Option<String>, Option<Vec<String>>), String> {
    if runner.safe_script(true).is_none() {
        return Ok((None, None));
    }
    let passt = passt::cached();
    let Some(script) = runner.safe_script(passt.is_ok()) else { return Ok((None, None)) };
    if script.forwards.is_none() {
        let reason = passt.as_ref().err().map_or("passt does not support its options", String::as_str);
        warn!(%name, reason, "the VM only has its forwarded ports, and reaches no network");
    }
    Ok((Some(script.text), script.forwards.map(passt::command).transpose()?))
}

/// Writes a file atomically.
fn write(path: &Path, text: &str) -> io::Result<()> {
    let draft = path.with_extension(format!("{}.draft", std::process::id()));
    let mut file = fs::OpenOptions::new().write(true).create(true).truncate(true).mode(0o600).open(&draft)?;
    file.write_all(text.as_bytes())?;
    fs::rename(&draft, path)
}
