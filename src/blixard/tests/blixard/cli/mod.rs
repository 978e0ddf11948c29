//! Runs client commands like a user, against a fake cluster whose answers the test chooses.

mod fake_cluster;
mod files;
mod local_daemons;
mod members;
mod selections;
mod servers;
mod sources;

use std::cell::RefCell;
use std::process::{Command, Output};

use blixard_node::error::RequestError;
use blixard_node::spec::VmName;
use blixard_proto::error::status;
use blixard_proto::v1;
use blixard_proto::v1::cluster_service_server::ClusterServiceServer;
use blixard_proto::v1::vm_service_server::VmServiceServer;
use expect_test::{Expect, expect};
use tokio::task::AbortHandle;
use tokio_stream::wrappers::TcpListenerStream;
use tonic::Status;

use fake_cluster::{FakeCluster, State};

/// Runs the `blixard` binary in a folder, with a fake cluster as its server.
struct TestCli {
    cluster: FakeCluster,
    address: String,
    folder: tempfile::TempDir,
    /// The commands so far with their output.
    transcript: RefCell<String>,
    runtime: tokio::runtime::Runtime,
}

impl TestCli {
    fn new() -> Self {
        let runtime =
            tokio::runtime::Builder::new_multi_thread().worker_threads(1).enable_all().build().unwrap();
        let folder = tempfile::tempdir().unwrap();
        std::fs::write(folder.path().join("vm.toml"), "memory = 64\n[process]\ncommand = ['true']\n")
            .unwrap();
        let mut cli = Self {
            cluster: FakeCluster::default(),
            address: String::new(),
            folder,
            transcript: RefCell::default(),
            runtime,
        };
        cli.state(|state| state.cluster = 1);
        cli.address = cli.serve().0;
        cli
    }

    /// Starts a member of the cluster. Returns its address, and a handle that ends it.
    fn serve(&self) -> (String, AbortHandle) {
        let listener = self.runtime.block_on(tokio::net::TcpListener::bind("127.0.0.1:0")).unwrap();
        let address = listener.local_addr().unwrap().to_string();
        let server = tonic::transport::Server::builder()
            .add_service(VmServiceServer::new(self.cluster.clone()))
            .add_service(ClusterServiceServer::new(self.cluster.clone()))
            .serve_with_incoming(TcpListenerStream::new(listener));
        (address, self.runtime.spawn(server).abort_handle())
    }

    fn write(&self, name: &str, text: &str) {
        std::fs::write(self.folder.path().join(name), text).unwrap();
    }

    fn state(&self, change: impl FnOnce(&mut State)) {
        change(&mut self.cluster.0.lock().unwrap());
    }

    fn command(&self, args: &str) -> Command {
        let mut command = Command::new(env!("CARGO_BIN_EXE_blixard"));
        command.args(args.split_whitespace()).current_dir(self.folder.path()).env_clear();
        command.env("BLIXARD_SERVER", &self.address);
        command
    }

    /// Runs a command, and adds its output and exit code to the transcript.
    fn show(&self, args: &str) {
        let folder = self.folder.path().canonicalize().unwrap().display().to_string();
        let output = printed(&self.command(args).output().unwrap()).replace(&folder, "HERE");
        *self.transcript.borrow_mut() += &format!("$ {args}\n{output}");
    }

    /// Compares the transcript.
    fn check(&self, expected: &Expect) {
        expected.assert_eq(&self.transcript.borrow());
    }

    /// Runs a command that succeeds.
    fn run(&self, args: &str) {
        let output = self.command(args).output().unwrap();
        assert_eq!(output.status.code(), Some(0), "{args}: {}", printed(&output));
    }
}

fn printed(output: &Output) -> String {
    let mut text = String::new();
    for line in String::from_utf8_lossy(&output.stdout).lines() {
        text += &format!("out: {line}\n");
    }
    for line in String::from_utf8_lossy(&output.stderr).lines() {
        text += &format!("err: {line}\n");
    }
    let exit = output.status.code().unwrap_or_else(|| panic!("{}", output.status));
    text + &format!("exit: {exit}\n")
}

#[test]
fn vm_is_created_started_stopped_and_deleted() {
    let cli = TestCli::new();
    cli.run("vm create web --config vm.toml");
    cli.show("vm start web --format json --no-wait");
    cli.run("vm start --name web");
    cli.run("vm stop web");
    cli.show("vm delete web");
    cli.show("vm list");
    cli.check(&expect![[r#"
        $ vm start web --format json --no-wait
        out: {
        out:   "name": "web",
        out:   "revision": 9,
        out:   "generation": 2,
        out:   "deleted": false
        out: }
        exit: 0
        $ vm delete web
        out: web: deleted
        exit: 0
        $ vm list
        out: There are no VMs.
        exit: 0
    "#]]);
}

#[test]
fn change_is_retried_under_its_id() {
    let cli = TestCli::new();
    cli.run("vm create web --config vm.toml");
    cli.state(|state| {
        state.ids.clear();
        state.failures = [
            status(&RequestError::NoLeader),
            Status::unavailable("the connection broke"),
            status(&RequestError::Unknown { reason: "the leader changed".into() }),
        ]
        .into();
    });
    cli.run("vm start web");
    cli.state(|state| {
        assert_eq!(state.ids.len(), 4);
        assert!(state.ids.iter().all(|id| *id == state.ids[0]), "{:?}", state.ids);
        assert_eq!((state.ids[0].sequence, state.ids[0].born), (1, 8));
    });
}

#[test]
fn next_server_is_tried_if_one_is_unreachable() {
    let cli = TestCli::new();
    let closed = std::net::TcpListener::bind("127.0.0.1:0").unwrap().local_addr().unwrap();
    let args = format!("vm list --server {closed} --server {}", cli.address);
    cli.run(&args);
    let output = cli.command(&format!("vm list --timeout 300ms --server {closed}")).output().unwrap();
    let text = printed(&output).replace(&closed.to_string(), "CLOSED");
    expect![[r#"
        err: error[BLX-CLI-002]: no member answers (CLOSED: Connection refused (os error 111)). Check that "blixard node" runs there, or name other members with --server.
        exit: 6
    "#]].assert_eq(&text);
}

#[test]
fn each_kind_of_error_has_its_exit_code() {
    let cli = TestCli::new();
    cli.show("vm status web");
    cli.show("vm start Web");
    cli.show("vm create web --config none.toml");
    cli.run("vm create web --config vm.toml");
    let fail = |error: RequestError| cli.state(|state| state.failures = [status(&error)].into());
    let name = || VmName::new("web").unwrap();
    fail(RequestError::VmExists { name: name() });
    cli.show("vm create web --config vm.toml");
    let full = (blixard_node::ids::NodeId(1), "has 0 of 1 vCPUs free".to_owned());
    fail(RequestError::NoHostFits { name: name(), hosts: vec![full] });
    cli.show("vm start web");
    cli.show("vm start web none");
    cli.check(&expect![[r#"
        $ vm status web
        err: error[BLX-VM-002]: VM "web" not found. Run "blixard vm list" to see all VMs.
        exit: 3
        $ vm start Web
        err: error[BLX-CLI-001]: "Web" is not a VM name: use 1 to 63 of a-z, 0-9 and '-', beginning and ending with a letter or digit
        exit: 2
        $ vm create web --config none.toml
        err: error[BLX-CLI-001]: none.toml cannot be read: No such file or directory (os error 2)
        exit: 2
        $ vm create web --config vm.toml
        err: error[BLX-VM-001]: VM "web" already exists. Choose another name, or delete it first.
        exit: 4
        $ vm start web
        err: error[BLX-VM-005]: no host can take VM web: node 1: has 0 of 1 vCPUs free
        exit: 5
        $ vm start web none
        out: web: running on node 2 for 0s
        err: error[BLX-VM-002]: VM "none" not found. Run "blixard vm list" to see all VMs.
        exit: 3
    "#]]);
}

#[test]
fn command_that_waits_reports_the_state_and_gives_up() {
    let cli = TestCli::new();
    cli.run("vm create web --config vm.toml");
    cli.state(|state| state.next_phase = Some((v1::Phase::Preparing, "building the image")));
    cli.show("vm start web --timeout 300ms");
    cli.state(|state| state.next_phase = Some((v1::Phase::Exited, "exit status 0")));
    cli.show("vm start web");
    cli.state(|state| {
        state.next_phase = Some((v1::Phase::Starting, ""));
        state.stopped_meanwhile = true;
    });
    cli.show("vm start web");
    cli.check(&expect![[r#"
        $ vm start web --timeout 300ms
        err: web: preparing on node 2 (building the image)
        err: error[BLX-CLI-003]: VM "web" does not run yet, and --timeout is over. The cluster continues. Current state: preparing on node 2 (building the image).
        exit: 6
        $ vm start web
        err: error[BLX-CLI-004]: VM "web" has ended: exit status 0. Its restart policy does not restart it. Run "blixard vm start web" to start it again.
        exit: 1
        $ vm start web
        err: error[BLX-CLI-005]: another command has changed VM "web" while this one waited: it was stopped.
        exit: 4
    "#]]);
}

/// The host could still start the VM for a moment, and write to volumes that a move has copied already.
#[test]
fn stop_waits_until_the_host_has_seen_later_changes() {
    let cli = TestCli::new();
    cli.run("vm create web --config vm.toml");
    cli.state(|state| state.stopped_meanwhile = true);
    cli.show("vm stop web --timeout 300ms");
    cli.check(&expect![[r#"
        $ vm stop web --timeout 300ms
        err: web: waiting for node 2 to act on it
        err: error[BLX-CLI-003]: VM "web" has not stopped yet, and --timeout is over. The cluster continues. Current state: waiting for node 2 to act on it.
        exit: 6
    "#]]);
}

/// Another client has started and stopped the VM, and its host has seen only the start.
#[test]
fn move_copies_nothing_until_the_host_has_seen_the_stop() {
    let cli = TestCli::new();
    cli.run("vm create web --config vm.toml");
    cli.state(|state| state.stopped_meanwhile = true);
    cli.run("vm start web --no-wait");
    cli.state(|state| state.vms.get_mut("web").unwrap().volumes_on = Some(2));
    cli.show("vm move web --to 1 --timeout 300ms");
    cli.check(&expect![[r#"
        $ vm move web --to 1 --timeout 300ms
        err: web: waiting for node 2 to act on it
        err: error[BLX-CLI-003]: VM "web" has not stopped yet, and --timeout is over. The cluster continues. Current state: waiting for node 2 to act on it.
        exit: 6
    "#]]);
}

#[test]
fn events_and_ports_of_vms() {
    let cli = TestCli::new();
    cli.write("vm.toml", "memory = 64\nports = ['8080:80']\n[process]\ncommand = ['true']\n");
    cli.run("vm create web --config vm.toml");
    cli.run("vm create db --config vm.toml");
    cli.show("vm ports web");
    cli.run("vm start web");
    cli.show("vm ports");
    cli.show("vm ports none");
    cli.show("vm events --all");
    cli.show("vm events db --format json");
    cli.show("vm events");
    cli.show("vm events web none");
    cli.check(&expect![[r#"
        $ vm ports web
        out: VM   ADDRESS   GUEST  NODE  PHASE    REACHABLE FROM
        out: web  8080/tcp  80     -     stopped  nowhere: the VM has no host
        exit: 0
        $ vm ports
        out: VM   ADDRESS            GUEST  NODE  PHASE    REACHABLE FROM
        out: db   8080/tcp           80     -     stopped  nowhere: the VM has no host
        out: web  10.0.0.2:8080/tcp  80     2     running  the network of node 2
        exit: 0
        $ vm ports none
        err: error[BLX-VM-002]: VM "none" not found. Run "blixard vm list" to see all VMs.
        exit: 3
        $ vm events --all
        out: 2027-01-15T08:00:00.004Z  db: pending on node 2
        out: 2027-01-15T08:00:00.005Z  web: pending on node 2
        out: 2027-01-15T08:00:00.006Z  db: stopped on node 2
        out: 2027-01-15T08:00:00.007Z  web: running on node 2
        exit: 0
        $ vm events db --format json
        out: {
        out:   "revision": 9,
        out:   "events": [
        out:     {
        out:       "vm": "db",
        out:       "revision": 4,
        out:       "at": "2027-01-15T08:00:00.004Z",
        out:       "phase": "pending",
        out:       "reason": "",
        out:       "node": 2
        out:     },
        out:     {
        out:       "vm": "db",
        out:       "revision": 6,
        out:       "at": "2027-01-15T08:00:00.006Z",
        out:       "phase": "stopped",
        out:       "reason": "",
        out:       "node": 2
        out:     }
        out:   ]
        out: }
        exit: 0
        $ vm events
        err: error[BLX-CLI-001]: no VM given: add names of VMs, or --all
        exit: 2
        $ vm events web none
        err: error[BLX-VM-002]: VM "none" not found. Run "blixard vm list" to see all VMs.
        exit: 3
    "#]]);
}

#[test]
fn list_has_each_vm_once_if_the_second_page_is_from_a_member_without_pages() {
    let cli = TestCli::new();
    for vm in ["db", "mail", "web"] {
        cli.run(&format!("vm create {vm} --config vm.toml"));
    }
    cli.state(|state| state.has_old_member = true);
    cli.show("vm list");
    cli.check(&expect![[r#"
        $ vm list
        out: NAME  PHASE    NODE  RESTARTS  SINCE  REASON
        out: db    stopped  -     0         0s
        out: mail  stopped  -     0         0s
        out: web   stopped  -     0         0s
        exit: 0
    "#]]);
}

#[test]
fn volumes_are_kept_only_with_keep_volumes() {
    let cli = TestCli::new();
    for (args, kept) in [("vm delete web", false), ("vm delete web --keep-volumes", true)] {
        cli.run("vm create web --config vm.toml");
        cli.run(args);
        cli.state(|state| assert_eq!(state.kept_volumes, kept, "{args}"));
    }
}

#[test]
fn volumes_are_listed_and_chosen() {
    let cli = TestCli::new();
    cli.show("volume list");
    cli.show("volume choose web --host 2");
    cli.show("volume list db");
    cli.show("volume choose web");
    cli.check(&expect![[r#"
        $ volume list
        out: VM   NODE  SIZE   LAST WRITTEN  USE
        out: web  1     10GiB  0s ago        choose with "blixard volume choose"
        out: web  2     12GiB  0s ago        choose with "blixard volume choose"
        exit: 0
        $ volume choose web --host 2
        out: VM   NODE  SIZE   LAST WRITTEN  USE
        out: web  1     10GiB  0s ago        not used: the VM has others
        out: web  2     12GiB  0s ago        used by the VM
        exit: 0
        $ volume list db
        out: No host keeps volumes.
        exit: 0
        $ volume choose web
        err: error: the following required arguments were not provided:
        err:   --host <NODE>
        err: 
        err: Usage: blixard volume choose --host <NODE> --server <HOST:PORT> <NAME>
        err: 
        err: For more information, try '--help'.
        exit: 2
    "#]]);
}

#[test]
fn start_fails_if_the_vm_has_ended_since() {
    let cli = TestCli::new();
    cli.run("vm create web --config vm.toml");
    cli.state(|state| state.restarts = 2);
    cli.show("vm start web");
    // The VM runs already, and has not ended again.
    cli.run("vm start web");
    cli.state(|state| state.restarts = 3);
    cli.show("vm start web");
    cli.check(&expect![[r#"
        $ vm start web
        err: error[BLX-CLI-007]: VM "web" does not keep running: it has ended and was restarted 2 times. Run "blixard vm logs web" to find out why.
        exit: 1
        $ vm start web
        err: error[BLX-CLI-007]: VM "web" does not keep running: it has ended and was restarted once. Run "blixard vm logs web" to find out why.
        exit: 1
    "#]]);
}

#[test]
fn unknown_command_gets_the_name_of_the_right_one() {
    let cli = TestCli::new();
    for args in ["vm remove web", "vm info web", "start web", "ls", "vm sing", "cluster add 2"] {
        cli.show(args);
    }
    cli.check(&expect![[r#"
        $ vm remove web
        err: error: unrecognized subcommand 'remove'
        err: 
        err:   tip: run 'blixard vm delete'
        err: 
        err: Usage: blixard vm [OPTIONS] <COMMAND>
        err: 
        err: For more information, try '--help'.
        exit: 2
        $ vm info web
        err: error: unrecognized subcommand 'info'
        err: 
        err:   tip: run 'blixard vm status'
        err: 
        err: Usage: blixard vm [OPTIONS] <COMMAND>
        err: 
        err: For more information, try '--help'.
        exit: 2
        $ start web
        err: error: unrecognized subcommand 'start'
        err: 
        err:   tip: run 'blixard vm start'
        err: 
        err: Usage: blixard <COMMAND>
        err: 
        err: For more information, try '--help'.
        exit: 2
        $ ls
        err: error: unrecognized subcommand 'ls'
        err: 
        err:   tip: run 'blixard vm ls'
        err: 
        err: Usage: blixard <COMMAND>
        err: 
        err: For more information, try '--help'.
        exit: 2
        $ vm sing
        err: error: unrecognized subcommand 'sing'
        err: 
        err: Usage: blixard vm [OPTIONS] <COMMAND>
        err: 
        err: For more information, try '--help'.
        exit: 2
        $ cluster add 2
        err: error: unrecognized subcommand 'add'
        err: 
        err:   tip: run 'blixard cluster join'
        err: 
        err: Usage: blixard cluster [OPTIONS] <COMMAND>
        err: 
        err: For more information, try '--help'.
        exit: 2
    "#]]);
}

#[test]
fn restart_waits_until_the_vm_runs_again() {
    let cli = TestCli::new();
    cli.run("vm create web --config vm.toml");
    cli.run("vm start web");
    cli.state(|state| state.phases = [v1::Phase::Running, v1::Phase::Stopping, v1::Phase::Starting].into());
    cli.show("vm restart web");
    cli.state(|state| assert!(matches!(&state.moves[..], [sent] if sent.restart), "{:?}", state.moves));
    cli.check(&expect![[r#"
        $ vm restart web
        out: web: running on node 2 for 0s
        err: web: stopping on node 2
        err: web: starting on node 2
        exit: 0
    "#]]);
}

#[test]
fn logout_deletes_only_the_key_of_the_named_cluster() {
    let cli = TestCli::new();
    let accounts = cli.folder.path().join("blixard/accounts");
    std::fs::create_dir_all(&accounts).unwrap();
    let secret = [1_u8; 32];
    let files = ["aa", "bb"].map(|cluster| {
        let account = serde_json::json!({"cluster": cluster, "name": "ada", "secret": secret, "members": []});
        let file = accounts.join(format!("{cluster}.json"));
        std::fs::write(&file, account.to_string()).unwrap();
        file
    });
    for (args, exit, kept) in [
        ("logout", 2, [true, true]),
        ("logout c", 2, [true, true]),
        ("logout a", 0, [false, true]),
        ("logout", 0, [false, false]),
    ] {
        let output = cli.command(args).env("XDG_STATE_HOME", cli.folder.path()).output().unwrap();
        assert_eq!(output.status.code(), Some(exit), "{args}: {}", printed(&output));
        assert_eq!(files.each_ref().map(|file| file.exists()), kept, "{args}");
    }
}

#[test]
fn bash_completes_commands_options_and_names() {
    // Calls the function that the script has registered, as the tab key does.
    let tab = r#"
        source ./completions
        COMP_WORDS=("$@") COMP_CWORD=$(($# - 1))
        [[ $(complete -p blixard) =~ -F\ ([^ ]+) ]]
        "${BASH_REMATCH[1]}" blixard "${@: -1}" "${@: -2:1}"
        echo "${COMPREPLY[*]}"
    "#;
    let cli = TestCli::new();
    let script = cli.command("completions bash").output().unwrap().stdout;
    cli.write("completions", &String::from_utf8_lossy(&script));
    cli.run("vm create web --config vm.toml");
    let programs = std::path::Path::new(env!("CARGO_BIN_EXE_blixard")).parent().unwrap();
    let path = format!("{}:{}", programs.display(), std::env::var("PATH").unwrap());
    for (typed, word) in [
        ("vm stop w", "web"),
        ("why w", "web"),
        ("vm move web --to ", "2"),
        ("vm create w", ""),
        ("clu", "cluster"),
        ("vm resta", "restart"),
        ("host rebalance --dr", "--dry-run"),
    ] {
        let mut bash = Command::new("bash");
        bash.args(["-c", tab, "bash", "blixard"]).args(typed.split(' ')).current_dir(cli.folder.path());
        bash.env_clear().env("PATH", &path).env("BLIXARD_SERVER", &cli.address);
        // A completion waits only a second, which a busy machine can miss.
        let mut attempts = std::iter::repeat_with(|| bash.output().unwrap()).enumerate();
        let (_, output) = attempts.find(|(number, output)| *number == 3 || output.stdout.len() > 1).unwrap();
        assert_eq!(String::from_utf8_lossy(&output.stdout).trim(), word, "{}", printed(&output));
    }
}
