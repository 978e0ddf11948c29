//! `blixard exec`, `blixard ssh` and `blixard cp`.

use std::io::{self, IsTerminal as _, Read as _, Write as _};
use std::process::ExitCode;
use std::time::Duration;

use blixard_proto::v1::ExecRequest;
use blixard_proto::v1::guest_service_client::GuestServiceClient;
use clap::Args;
use tonic::Response;

use super::args::ClientArgs;
use super::client::{Client, error_of};
use super::error::{CliError, Exit};
use super::output::Output;
use super::ssh_tunnel::{FAILED, Tunnel};
use super::vm::check_name;
use crate::api::EXEC_LEN_MAX;
use crate::hypervisor::guests::cloud_init::shell_word;
use crate::hypervisor::qemu::QemuSpec;

const ROOT: &str = "root";

/// The errors for a VM without SSH in its spec, and for a guest whose server does not answer.
const NO_SSH: &str = "BLX-GUEST-001";
const NO_ANSWER: &str = "BLX-GUEST-002";

/// The time between two attempts to reach an SSH server.
const RETRY_AFTER: Duration = Duration::from_millis(250);

const EXIT_HELP: &str = "The exit code is that of the command, or 255 if Blixard or SSH has failed. --timeout limits \
                         only the wait for the guest.";

/// The arguments of a command, with those of all client commands.
#[derive(Args, Debug)]
pub(super) struct Alone<T: Args> {
    #[command(flatten)]
    pub(super) own: T,
    #[command(flatten)]
    pub(super) client: ClientArgs,
}

/// Arguments of `blixard exec`.
#[derive(Args, Clone, Debug)]
#[command(after_help = EXIT_HELP)]
pub(super) struct ExecArgs {
    /// Name of the VM
    #[arg(value_name = "VM")]
    vm: String,
    /// Program and arguments; no shell interprets them
    #[arg(value_name = "COMMAND", required = true, trailing_var_arg = true)]
    command: Vec<String>,
    /// User in the guest
    #[arg(long, short, default_value = ROOT)]
    user: String,
    /// Give the command a terminal [default: if input and output are terminals]
    #[arg(long, short)]
    tty: bool,
    /// Give the command no terminal
    #[arg(long, short = 'T', conflicts_with = "tty")]
    no_tty: bool,
    /// Do not read standard input
    #[arg(long, short)]
    no_stdin: bool,
    /// Use the guest agent instead of SSH: as root, without a terminal, and with all output at the end
    #[arg(long, conflicts_with_all = ["tty", "user"])]
    agent: bool,
}

/// Arguments of `blixard ssh`.
#[derive(Args, Debug)]
#[command(after_help = EXIT_HELP)]
pub(super) struct SshArgs {
    /// Name of the VM, or USER@VM
    #[arg(value_name = "VM")]
    vm: String,
    /// Options and command for ssh, such as: -- -L 5432:localhost:5432
    #[arg(value_name = "ARGUMENT", trailing_var_arg = true)]
    arguments: Vec<String>,
    /// User in the guest
    #[arg(long, short, default_value = ROOT)]
    user: String,
}

/// Arguments of `blixard cp`.
#[derive(Args, Debug)]
pub(super) struct CpArgs {
    /// Sources, and then the target; write VM:PATH for a path in a VM
    #[arg(value_name = "PATH", required = true, num_args = 2.., value_hint = clap::ValueHint::AnyPath)]
    paths: Vec<String>,
    /// Copy folders with their content
    #[arg(long, short)]
    recursive: bool,
    /// Keep the times and modes of files
    #[arg(long, short)]
    preserve: bool,
    /// User in the guest
    #[arg(long, short, default_value = ROOT)]
    user: String,
}

/// Runs a command whose exit code comes from another program.
fn with_client(
    args: &ClientArgs,
    run: impl AsyncFnOnce(&mut Client, Output) -> Result<u8, CliError>,
) -> ExitCode {
    let mut code = FAILED;
    super::block_on(async {
        if let Ok((mut client, output, _)) = super::connect(args).await {
            code = run(&mut client, output)
                .await
                .inspect_err(|error| output.fail(error, None))
                .unwrap_or(FAILED);
        }
        Exit::Ok
    });
    code.into()
}

pub(super) fn exec(args: &ExecArgs, client: &ClientArgs) -> ExitCode {
    with_client(client, async |client, output| {
        if args.agent {
            return through_agent(args, client).await;
        }
        match wait_for_ssh(client, output, &args.vm, &args.user).await {
            Ok(tunnel) => tunnel.run("ssh", &args.for_ssh()).await,
            Err(error) if [NO_SSH, NO_ANSWER].contains(&error.code()) && args.user == ROOT && !args.tty => {
                client.restart_timeout();
                let vm = client.get(&args.vm, false).await?;
                if !QemuSpec::parse(&vm.spec.payload).is_ok_and(|spec| spec.guest_agent) {
                    return Err(error);
                }
                if error.code() == NO_ANSWER {
                    output.progress("no SSH server answers; using the guest agent, as --agent does at once");
                }
                through_agent(args, client).await
            }
            Err(error) => Err(error),
        }
    })
}

impl ExecArgs {
    fn for_ssh(&self) -> Vec<String> {
        let is_interactive = io::stdin().is_terminal() && io::stdout().is_terminal() && !self.no_stdin;
        let terminal = if self.tty || (is_interactive && !self.no_tty) { "-tt" } else { "-T" };
        let words: Vec<String> = self.command.iter().map(|word| shell_word(word)).collect();
        // The shell stays, and so reports a signal as 128 and its number.
        let command = format!("{}; exit", words.join(" "));
        let args = [terminal, "-e", "none", "--", &self.vm, &command];
        self.no_stdin.then_some("-n").into_iter().chain(args).map(String::from).collect()
    }
}

/// Connects to the SSH server of a guest. Waits for `--timeout`, because the guest may still boot.
async fn wait_for_ssh(client: &mut Client, output: Output, vm: &str, user: &str) -> Result<Tunnel, CliError> {
    check_name(vm)?;
    let mut silence = None;
    loop {
        match Tunnel::open(client, vm, user).await {
            Err(error) if error.code() == NO_ANSWER && !client.time_left().is_zero() => {
                if silence.replace(error).is_none() {
                    output.progress(&format!("waiting for the SSH server of {vm}"));
                }
                tokio::time::sleep(RETRY_AFTER).await;
            }
            // The last attempt was cut short.
            Err(error @ CliError::Unreachable { .. }) => return Err(silence.unwrap_or(error)),
            result => return result,
        }
    }
}

async fn through_agent(args: &ExecArgs, client: &mut Client) -> Result<u8, CliError> {
    let mut input = Vec::new();
    if !args.no_stdin && !io::stdin().is_terminal() {
        let read = tokio::task::spawn_blocking(|| {
            io::stdin().take(EXEC_LEN_MAX as u64 + 1).read_to_end(&mut input).map(|_| input)
        });
        let read = read.await.map_err(io::Error::from).flatten();
        input = read.map_err(|error| CliError::Usage(format!("cannot read standard input: {error}")))?;
        client.restart_timeout();
    }
    let name = check_name(&args.vm)?.to_string();
    let request = ExecRequest { name, command: args.command.clone(), input, forwarded: None };
    // The request itself is never repeated, because the command would run twice.
    let channel = client.call(|channel| async { Ok(Response::new(channel)) }).await?;
    let answer = GuestServiceClient::new(channel).exec(request).await;
    let answer = answer.map_err(|status| error_of("the command may have run", &status))?.into_inner();
    super::stdout::print(&answer.output);
    let _ = io::stderr().write_all(&answer.errors);
    Ok(answer.exit_status.try_into().unwrap_or(FAILED))
}

pub(super) fn ssh(args: &SshArgs, client: &ClientArgs) -> ExitCode {
    with_client(client, async |client, output| {
        let (user, vm) = args.vm.rsplit_once('@').unwrap_or((&args.user, &args.vm));
        let arguments = [&[vm.to_owned()], &args.arguments[..]].concat();
        wait_for_ssh(client, output, vm, user).await?.run("ssh", &arguments).await
    })
}

pub(super) fn cp(args: &CpArgs, client: &ClientArgs) -> ExitCode {
    with_client(client, async |client, output| {
        let remote = remote_of(&args.paths)?;
        let (user, vm) = remote.rsplit_once('@').unwrap_or((&args.user, remote));
        let flags = [args.recursive.then_some("-r"), args.preserve.then_some("-p"), Some("--")];
        let arguments: Vec<_> =
            flags.into_iter().flatten().map(String::from).chain(args.paths.clone()).collect();
        wait_for_ssh(client, output, vm, user).await?.run("scp", &arguments).await
    })
}

/// The `[USER@]VM` of a copy. As for `scp`, a colon after a slash belongs to the name of a file.
fn remote_of(paths: &[String]) -> Result<&str, CliError> {
    let before_colons = paths.iter().map(|path| path.split_once(':').map(|(before, _)| before));
    let remotes: Vec<_> =
        before_colons.map(|vm| vm.filter(|vm| !vm.is_empty() && !vm.contains('/'))).collect();
    match remotes[..] {
        [Some(vm), None] => Ok(vm),
        [ref sources @ .., Some(vm)] if sources.iter().all(Option::is_none) => Ok(vm),
        _ => Err(CliError::Usage(
            "either the target or the only source must be in a VM: write \"blixard cp FILE web:/tmp/\" or \
             \"blixard cp 'web:/var/log/*.log' .\""
                .into(),
        )),
    }
}
