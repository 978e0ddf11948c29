//! Completion in shells. The script of a shell calls this program for each tab key.

use std::io::{self, Write as _};
use std::time::Duration;

use blixard_proto::v1::ListVmsRequest;
use clap::{Command, CommandFactory as _};
use clap_complete::env::Shells;
use clap_complete::{ArgValueCandidates, CompleteEnv, CompletionCandidate, Shell};

use super::client::{self, Client};
use super::error::CliError;
use super::output::{Format, Output};
use super::{Cli, image};

/// The variable with which a script asks for completions.
const VARIABLE: &str = "BLIXARD_COMPLETE";
/// How long a tab key waits for the cluster.
const ANSWER_MAX: Duration = Duration::from_secs(1);
/// From `$fpath`, zsh loads the script for the first tab key, and expects completions from it.
const ZSH_AUTOLOAD: &str = "if [[ $funcstack[1] == _blixard ]]; then _clap_dynamic_completer_blixard; fi";

#[derive(Clone, Copy)]
enum Kind {
    Vm,
    Host,
    Image,
}

/// Prints completions and exits, if a script asks for them.
pub(super) fn run_if_asked() {
    CompleteEnv::with_factory(|| with_names(Cli::command(), false)).var(VARIABLE).complete();
}

pub(super) fn print_script(shell: Shell) -> io::Result<()> {
    let mut out = io::stdout().lock();
    if let Some(script) = Shells::builtins().completer(&shell.to_string()) {
        script.write_registration(VARIABLE, "blixard", "blixard", "blixard", &mut out)?;
    }
    if shell == Shell::Zsh { writeln!(out, "{ZSH_AUTOLOAD}") } else { Ok(()) }
}

/// Lets the arguments of a command and its subcommands complete names from the cluster.
fn with_names(command: Command, names_vms: bool) -> Command {
    let names_vms = match command.get_name() {
        "vm" | "wait" | "top" => true,
        "run" | "create" => false,
        _ => names_vms,
    };
    let command = command.mut_args(|arg| {
        let value = arg.get_value_names().and_then(<[_]>::first).map(|name| name.as_str());
        let kind = match (value, arg.get_id().as_str()) {
            (Some("VM"), _) | (_, "vm") => Kind::Vm,
            (Some("NAME"), _) if names_vms => Kind::Vm,
            (Some("NODE"), _) => Kind::Host,
            (Some("IMAGE"), _) => Kind::Image,
            _ => return arg,
        };
        arg.add(ArgValueCandidates::new(move || candidates(kind).unwrap_or_default()))
    });
    command.mut_subcommands(|command| with_names(command, names_vms))
}

fn candidates(kind: Kind) -> Option<Vec<CompletionCandidate>> {
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().ok()?;
    let names = runtime.block_on(async { tokio::time::timeout(ANSWER_MAX, names(kind)).await });
    // A name server may still be busy.
    runtime.shutdown_background();
    // Other people name images, and shells insert a candidate without quotes.
    let is_plain =
        |name: &String| name.bytes().all(|c| c.is_ascii_alphanumeric() || b"._-/:@#=+".contains(&c));
    Some(names.ok()?.ok()?.into_iter().filter(is_plain).map(CompletionCandidate::new).collect())
}

async fn names(kind: Kind) -> Result<Vec<String>, CliError> {
    let servers = match typed_server().or_else(|| std::env::var("BLIXARD_SERVER").ok()) {
        Some(servers) => servers.split(',').map(String::from).collect(),
        None => client::default_servers().await?,
    };
    let mut client = Client::new(&servers, ANSWER_MAX / 2, Output::new(Format::Table, 0).quiet());
    Ok(match kind {
        Kind::Vm => {
            let page = ListVmsRequest { stale: true, without_payloads: true, ..Default::default() };
            client.list(page, |vm| vm.name.to_string()).await?.1
        }
        Kind::Host => client.status(true).await?.members.iter().map(|host| host.node.0.to_string()).collect(),
        Kind::Image => image::names(&mut client).await?,
    })
}

/// The value of `--server` in the line so far. Bash splits words at colons and equal signs.
fn typed_server() -> Option<String> {
    let words: Vec<String> = std::env::args_os().filter_map(|word| word.into_string().ok()).collect();
    let line = words.join(" ").replace(" : ", ":").replace('=', " ");
    line.split_whitespace().skip_while(|word| *word != "--server").nth(1).map(String::from)
}
