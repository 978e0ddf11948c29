//! `blixard vm edit`.

use std::fs::{self, OpenOptions};
use std::io::{self, Write as _};
use std::os::unix::fs::OpenOptionsExt as _;
use std::path::{Path, PathBuf};

use blixard_node::request::VmView;
use blixard_node::spec::VmName;
use tokio::process::Command;

use super::args::Name;
use super::client::{Client, bad_answer};
use super::error::CliError;
use super::image_pins::Pins;
use super::output::Output;
use super::plan::{Step, newest_spec};
use super::vm::check_name;
use super::vm_file::{self, VmFile};
use super::{inspect, source, update};

pub(super) async fn run(
    name: &Name,
    client: &mut Client,
    output: Output,
    wait: bool,
) -> Result<(), CliError> {
    let name = check_name(name.get().unwrap_or_default())?;
    let vm = client.get(name.as_str(), false).await?;
    let text = vm_file::print(&[VmFile { start: true, ..inspect::file_of(&vm)? }]).map_err(bad_answer)?;
    let draft = create_draft(&name, &text)
        .map_err(|error| CliError::Usage(format!("cannot create a file to edit: {error}. Set TMPDIR.")))?;
    let is_edited = || source::read_text(&draft).ok().as_ref() != Some(&text);
    let result = match open_editor(&draft).await {
        Ok(()) if is_edited() => update_from(&draft, vm, client, output, wait).await,
        Ok(()) => {
            output.progress(&format!("{name}: no changes"));
            Ok(())
        }
        failed => failed,
    };
    if result.is_err() && is_edited() {
        output.progress(&format!(
            "Your version stays in {}, for \"blixard vm update --config\".",
            draft.display()
        ));
    } else {
        let _ = fs::remove_file(&draft);
    }
    result
}

/// Creates a file that only this user can read.
fn create_draft(name: &VmName, text: &str) -> io::Result<PathBuf> {
    let path = std::env::temp_dir().join(format!("blixard-{name}-{:016x}.toml", super::random_u64()?));
    OpenOptions::new().write(true).create_new(true).mode(0o600).open(&path)?.write_all(text.as_bytes())?;
    Ok(path)
}

async fn open_editor(file: &Path) -> Result<(), CliError> {
    let variable = |name| std::env::var(name).ok().filter(|editor| !editor.is_empty());
    let editor = variable("VISUAL").or_else(|| variable("EDITOR")).unwrap_or_else(|| "vi".into());
    // The variables may contain arguments, as for git.
    let script = format!("{editor} \"$1\"");
    let reason = match Command::new("/bin/sh").args(["-c", &script, "sh"]).arg(file).status().await {
        Ok(status) if status.success() => return Ok(()),
        Ok(status) => status.to_string(),
        Err(error) => error.to_string(),
    };
    Err(CliError::Usage(format!("the editor {editor:?} has failed ({reason}), so nothing was changed")))
}

async fn update_from(
    draft: &Path,
    vm: VmView,
    client: &mut Client,
    output: Output,
    wait: bool,
) -> Result<(), CliError> {
    client.restart_timeout();
    let folder = source::folder_of(None)?;
    let file = vm_file::read(&draft.display().to_string(), &source::read_text(draft)?, &folder);
    let VmFile { name, mut spec, .. } = file.map_err(|error| CliError::Usage(error.to_string()))?;
    if let Some(name) = name.filter(|name| name != vm.name.as_str()) {
        return Err(CliError::Usage(format!("VM \"{}\" cannot become {name:?}: create another VM", vm.name)));
    }
    Pins::new(false).pin(client, output, &mut spec, Some(newest_spec(&vm)), &folder).await?;
    // A newer VM with this name may have reached the same generation.
    if client.get(vm.name.as_str(), false).await?.id != vm.id {
        return Err(CliError::ChangedMeanwhile {
            name: vm.name.to_string(),
            how: "was deleted and created again",
        });
    }
    let level = client.status(false).await?.level;
    let step = Step::update(client, level, vm, spec, None).await?;
    let update = step.view();
    update::execute(step, update, client, output, wait).await
}
