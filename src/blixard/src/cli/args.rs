//! Arguments of the client commands.

mod volume;

use std::fmt;
use std::path::PathBuf;
use std::str::FromStr;
use std::time::Duration;

use blixard_node::access::{PersonName, UserRole};
use blixard_node::ids::NodeId;
use blixard_node::request::Write;
use clap::builder::{PossibleValuesParser, TypedValueParser as _};
use clap::{Arg, Args, Subcommand};

pub(super) use volume::{VolumeArgs, VolumeCommand};

use super::output::Format;
use super::run::RunArgs;
use super::selection::{self, Names};
use super::wait::WaitArgs;

/// Options of every client command.
#[derive(Args, Clone, Debug)]
#[command(next_help_heading = "Options of all client commands")]
pub(super) struct ClientArgs {
    /// Member to ask; repeat the option to name several. If none answers, the command tries other
    /// members that it knows from earlier commands [default: the daemons of this machine]
    #[arg(
        long = "server",
        value_name = "HOST:PORT",
        env = "BLIXARD_SERVER",
        value_delimiter = ',',
        global = true
    )]
    pub(super) servers: Vec<String>,
    /// How long to try, and to wait for the result, such as 30s or 2m [default: 30s; more while VMs
    /// boot or roll out]
    #[arg(
        long,
        value_name = "TIME",
        env = "BLIXARD_TIMEOUT",
        value_parser = humantime::parse_duration,
        global = true
    )]
    pub(super) timeout: Option<Duration>,
    /// Format of the result
    #[arg(
        long,
        short = 'o',
        visible_alias = "output",
        env = "BLIXARD_FORMAT",
        value_enum,
        default_value_t,
        global = true
    )]
    pub(super) format: Format,
    /// Return as soon as the cluster has accepted the change
    #[arg(long, env = "BLIXARD_NO_WAIT", global = true)]
    pub(super) no_wait: bool,
}

/// Arguments of `blixard vm`.
#[derive(Args, Clone, Debug)]
pub(super) struct VmArgs {
    #[command(flatten)]
    pub(super) client: ClientArgs,
    #[command(subcommand)]
    pub(super) command: VmCommand,
}

#[derive(Clone, Debug, Subcommand)]
pub(super) enum VmCommand {
    /// Create a VM from an image, start it, and wait until it is healthy
    Run(Box<RunArgs>),
    /// Add a VM to the cluster; `vm start` then starts it
    #[command(after_help = SOURCE_HELP)]
    Create {
        #[command(flatten)]
        name: Name,
        #[command(flatten)]
        source: Source,
    },
    /// Change a VM, and show what differs; some changes restart it
    #[command(after_help = SOURCE_HELP)]
    Update(Update),
    /// Change a VM in $VISUAL or $EDITOR
    #[command(mut_arg("name", required))]
    Edit(Name),
    /// Start VMs, and wait until they run
    #[command(mut_arg("names", selection::required))]
    Start(Change),
    /// Stop VMs, and wait until they have stopped; they keep their disks
    #[command(mut_arg("names", selection::required))]
    Stop(Change),
    /// Move running VMs to other hosts, and wait until they run there; without --live, they restart
    #[command(mut_arg("names", selection::required), after_help = MOVE_HELP)]
    Move {
        #[command(flatten)]
        change: Change,
        /// ID of the new host [default: the best one]
        #[arg(long, value_name = "NODE", env = "BLIXARD_TO", value_parser = node_id)]
        to: Option<NodeId>,
        /// Copy this much of the volumes in a second, such as 50MiB/s [default: no limit]
        #[arg(long, env = "BLIXARD_SPEED", conflicts_with = "live", value_parser = volume::speed)]
        speed: Option<u64>,
        /// Move the VMs while they run, with their volumes; only for QEMU
        #[arg(long, env = "BLIXARD_LIVE")]
        live: bool,
    },
    /// Stop VMs if they run, start them, and wait until they run
    #[command(mut_arg("names", selection::required))]
    Restart(Change),
    /// Pause running VMs; they keep their memory and their host
    #[command(mut_arg("names", selection::required))]
    Pause(Change),
    /// Let paused VMs continue
    #[command(mut_arg("names", selection::required))]
    Resume(Change),
    /// Wait until VMs are healthy, or in another state
    #[command(mut_arg("names", selection::required))]
    Wait(WaitArgs),
    /// Stop VMs, and remove them with their disks
    #[command(visible_alias = "rm", mut_arg("names", selection::required))]
    Delete {
        #[command(flatten)]
        change: Change,
        /// Leave the VMs' disks and builds on their hosts
        #[arg(long, env = "BLIXARD_KEEP_VOLUMES")]
        keep_volumes: bool,
    },
    /// List VMs, stopped ones included
    #[command(visible_aliases = ["ls", "ps"], mut_arg("flag", |name| name.env(None)))]
    List(Query),
    /// Show VMs in detail; with -o toml, as a file for `apply`
    #[command(visible_alias = "show", mut_arg("names", selection::required))]
    Status(Query),
    /// Show what happened to VMs, when, and why: the newest 16 changes of each
    #[command(mut_arg("all", |all| all.env("BLIXARD_ALL")))]
    Events {
        #[command(flatten)]
        query: Query,
        /// Continue with new events; --format json then prints one object per line
        #[arg(long, short, env = "BLIXARD_FOLLOW")]
        follow: bool,
    },
    /// Show where the ports of VMs are reachable
    Ports(Query),
    /// Print the output of a VM
    #[command(after_help = LOGS_HELP, mut_arg("name", required))]
    Logs(Logs),
    /// Connect to the serial console of a VM
    #[command(after_help = CONSOLE_HELP, mut_arg("name", required))]
    Console(Console),
    /// Run a command in a VM
    Exec(super::exec::ExecArgs),
}

/// Makes the name of the VM mandatory, as an argument or with `--name`.
fn required(names: Arg) -> Arg {
    names.required_unless_present("flag")
}

const SOURCE_HELP: &str = "\
By default, NAME is the name in the VM file, the name of the .nix file, or the flake's #NAME.

--config takes a VM file (see docs/operate/reference/vm-file.md) or a NixOS module for \
microvm.nix, which the cluster stores (256 KiB at most).

--flake takes a flake with the VM in nixosConfigurations.NAME, such as github:OWNER/REPO#NAME or \
git+https://HOST/REPO#NAME. A path such as .#NAME also works, if the folder is at the same path on \
each host that may run the VM.

The first host that runs the VM builds the module or flake. All later hosts run the same build, \
until you update the VM.";

const MOVE_HELP: &str = "\
A VM takes its volumes along. Without --live, it is stopped while they are copied, and the command \
waits for the copy even with --no-wait. With --to, the volumes of a stopped VM move too.";

const LOGS_HELP: &str = "\
The host keeps 1 to 2 MiB of the VM's newest run. The output goes to standard output unchanged, in \
every --format. Notes, such as a restart, go to standard error.

With --follow, the command continues when the VM restarts or moves to another host. It ends when \
the VM is deleted, or with Ctrl-C.";

const CONSOLE_HELP: &str = "\
On a terminal, all keys except the escape key go to the guest, Ctrl-C included. Detaching leaves \
the VM running.

Without a terminal, the command sends its standard input and prints the answer. It ends when the \
guest has been silent for --linger, and after --timeout at the latest.";

/// The configuration of a VM: a VM file, a NixOS module or a flake.
#[derive(Args, Clone, Debug)]
#[group(skip)]
pub(super) struct Source {
    /// VM file (TOML) or .nix file; - reads a VM file from standard input
    #[arg(long, value_name = "FILE", env = "BLIXARD_CONFIG", conflicts_with = "flake")]
    pub(super) config: Option<PathBuf>,
    /// Flake with the VM in nixosConfigurations.NAME [default for #NAME: the VM's name]
    #[arg(long, value_name = "REF[#NAME]", env = "BLIXARD_FLAKE")]
    pub(super) flake: Option<String>,
    /// For .nix files and flakes: virtual CPUs that the VM needs, as in microvm.vcpu [default: 1]
    #[arg(
        long,
        value_name = "N",
        env = "BLIXARD_VM_VCPUS",
        value_parser = clap::value_parser!(u32).range(1..)
    )]
    pub(super) vcpus: Option<u32>,
    /// For .nix files and flakes: memory that the VM needs, as in microvm.mem [default: 512MiB]
    #[arg(long, value_name = "SIZE", env = "BLIXARD_VM_MEMORY", value_parser = memory)]
    pub(super) memory: Option<u64>,
}

pub(super) fn memory(text: &str) -> Result<u64, String> {
    let plain = text.parse().ok();
    plain
        .or_else(|| super::vm_file::parse_memory(text))
        .filter(|mib| *mib > 0)
        .ok_or_else(|| "write a size such as 512MiB or 2GiB, or a whole number of MiB".into())
}

/// Arguments of `blixard vm update`.
#[derive(Args, Clone, Debug)]
pub(super) struct Update {
    #[command(flatten)]
    pub(super) name: Name,
    #[command(flatten)]
    pub(super) source: Source,
    /// Show what would change, but change nothing
    #[arg(long, env = "BLIXARD_DRY_RUN")]
    pub(super) dry_run: bool,
    /// Do not build the old and the new version of a microvm.nix VM to compare their packages
    #[arg(long, env = "BLIXARD_NO_PREVIEW")]
    pub(super) no_preview: bool,
    /// Refuse if the VM was changed since this generation
    #[arg(long, value_name = "N", env = "BLIXARD_GENERATION")]
    pub(super) generation: Option<u64>,
}

/// Arguments of the commands that start, stop and delete VMs.
#[derive(Args, Clone, Debug)]
pub(super) struct Change {
    #[command(flatten)]
    pub(super) names: Names,
    /// Refuse if the VM was changed since this generation; for a single VM
    #[arg(long, value_name = "N", env = "BLIXARD_GENERATION")]
    pub(super) generation: Option<u64>,
}

/// Arguments of the commands that show something about VMs.
#[derive(Args, Clone, Debug)]
pub(super) struct Query {
    #[command(flatten)]
    pub(super) names: Names,
    /// Answer from the asked member's own copy of the state: works without a leader, may be old
    #[arg(long, env = "BLIXARD_STALE")]
    pub(super) stale: bool,
}

/// Name of a VM.
#[derive(Args, Clone, Debug)]
pub(super) struct Name {
    /// VM name: 1 to 63 of a-z, 0-9 and '-'
    #[arg(value_name = "NAME")]
    name: Option<String>,
    /// VM name (same as the positional argument)
    #[arg(long = "name", id = "flag", value_name = "NAME", env = "BLIXARD_NAME")]
    flag: Option<String>,
}

impl Name {
    /// The argument, or else `--name`.
    pub(super) fn get(&self) -> Option<&str> {
        self.name.as_deref().or(self.flag.as_deref())
    }
}

/// Arguments of `blixard vm logs`.
#[derive(Args, Clone, Debug)]
pub(super) struct Logs {
    #[command(flatten)]
    pub(super) vm: Name,
    /// Continue with new output
    #[arg(long, short, env = "BLIXARD_FOLLOW")]
    pub(super) follow: bool,
    /// Print only the last N lines [default: everything that the host has]
    #[arg(long, short = 'n', visible_alias = "tail", value_name = "N", env = "BLIXARD_LINES")]
    pub(super) lines: Option<u64>,
    /// Print the output of the run before the newest one, such as the last words before a crash
    #[arg(long, short, conflicts_with_all = ["follow", "lines"])]
    pub(super) previous: bool,
    /// Find the VM's host in the asked member's own copy of the state: works without a leader
    #[arg(long, env = "BLIXARD_STALE")]
    pub(super) stale: bool,
}

/// Arguments of `blixard vm console`.
#[derive(Args, Clone, Debug)]
pub(super) struct Console {
    #[command(flatten)]
    pub(super) vm: Name,
    /// Key that detaches, such as ^] for Ctrl-], or none
    #[arg(long, value_name = "KEY", env = "BLIXARD_ESCAPE", default_value = "^]")]
    pub(super) escape: Escape,
    /// Without a terminal: how long the guest must be silent before the command ends
    #[arg(
        long,
        value_name = "TIME",
        env = "BLIXARD_LINGER",
        default_value = "1s",
        value_parser = humantime::parse_duration
    )]
    pub(super) linger: Duration,
    /// Find the VM's host in the asked member's own copy of the state: works without a leader
    #[arg(long, env = "BLIXARD_STALE")]
    pub(super) stale: bool,
}

/// The key that detaches from a console, if there is one.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Escape(pub(super) Option<u8>);

impl FromStr for Escape {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        match text.as_bytes() {
            b"none" => Ok(Self(None)),
            // A control character is its letter without the upper bits.
            [b'^', key]
                if matches!(key.to_ascii_uppercase(), b'A'..=b'Z' | b'[' | b'\\' | b']' | b'^' | b'_') =>
            {
                Ok(Self(Some(key.to_ascii_uppercase() & 0x1f)))
            }
            _ => Err("write ^ and a letter or one of [ \\ ] ^ _, such as ^] for Ctrl-], or none".into()),
        }
    }
}

impl fmt::Display for Escape {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.0 {
            Some(key) => write!(f, "Ctrl-{}", char::from(key | 0x40)),
            None => write!(f, "no key"),
        }
    }
}

/// Arguments of `blixard cluster`.
#[derive(Args, Clone, Debug)]
pub(super) struct ClusterArgs {
    #[command(flatten)]
    pub(super) client: ClientArgs,
    #[command(subcommand)]
    pub(super) command: ClusterCommand,
}

/// Arguments of `blixard capacity`.
#[derive(Args, Clone, Debug)]
pub(super) struct CapacityArgs {
    #[command(flatten)]
    pub(super) client: ClientArgs,
    /// Fail with exit code 5 if VMs would find no host after the loss of any one host
    #[arg(long, value_name = "HOSTS", env = "BLIXARD_SURVIVE", default_value_t = 0)]
    #[arg(value_parser = clap::value_parser!(u8).range(..=1))]
    pub(super) survive: u8,
}

/// Arguments of `blixard host`.
#[derive(Args, Clone, Debug)]
pub(super) struct HostArgs {
    #[command(flatten)]
    pub(super) client: ClientArgs,
    #[command(subcommand)]
    pub(super) command: HostCommand,
}

#[derive(Clone, Debug, Subcommand)]
pub(super) enum HostCommand {
    /// Move all VMs to other hosts, keep new ones off, and name the VMs that cannot move
    Drain {
        #[command(flatten)]
        host: Host,
        /// Also stop the VMs that cannot move, after this time; they start again when the host takes VMs
        #[arg(long, value_name = "TIME", env = "BLIXARD_DEADLINE", value_parser = humantime::parse_duration)]
        deadline: Option<Duration>,
    },
    /// Let a host take VMs again
    Undrain {
        #[command(flatten)]
        host: Host,
        /// Also bring back the VMs that have left it since it was drained, one at a time
        #[arg(long, env = "BLIXARD_RESTORE")]
        restore: bool,
    },
    /// Move VMs from hosts with many to hosts with few, one at a time; QEMU guests run on, others restart
    Rebalance {
        /// Show the moves without making them
        #[arg(long, env = "BLIXARD_DRY_RUN")]
        dry_run: bool,
    },
}

const ROLES: [&str; 3] = ["viewer", "operator", "admin"];

#[derive(Clone, Debug, Subcommand)]
pub(super) enum ClusterCommand {
    /// Show the leader and all members
    Status {
        /// Answer from the asked member's own copy of the state: works without a leader, may be old
        #[arg(long, env = "BLIXARD_STALE")]
        stale: bool,
    },
    /// Print the command with which a new host joins, and wait until it has joined. The invite in it
    /// is valid for one host and one hour
    #[command(alias = "join")]
    Invite {
        /// ID for a new host, or the ID of a member that cannot find its cluster [default: the next
        /// unused ID]
        #[arg(value_name = "NODE", value_parser = node_id)]
        node: Option<NodeId>,
        /// Address of the invited host, for the printed command
        #[arg(long, value_name = "ADDR:PORT", env = "BLIXARD_BIND")]
        bind: Option<String>,
    },
    /// Remove a host for good: cordon it, wait until you have stopped or deleted its VMs, remove it
    Leave(Host),
    /// Make another voter the leader
    TransferLeader {
        /// ID of the new leader [default: the most up-to-date voter]
        #[arg(value_name = "NODE", env = "BLIXARD_TO", value_parser = node_id)]
        to: Option<NodeId>,
    },
    /// Say that a lost host is off and runs no VMs, so that the cluster need not wait for it
    #[command(after_help = MARK_LOST_HELP)]
    MarkLost(Host),
    /// Save the state of the cluster in a file: all hosts, VMs and settings, but no volumes
    Backup {
        /// New file, readable only for its owner; - writes to standard output
        #[arg(value_name = "FILE")]
        file: PathBuf,
    },
    /// Create the key that opens the secrets of VMs in later backups
    #[command(after_help = RECOVERY_KEY_HELP)]
    RecoveryKey {
        /// New file, readable only for its owner; or one that this command has written before
        #[arg(value_name = "FILE")]
        file: PathBuf,
    },
    #[command(flatten)]
    Offline(OfflineCommand),
    /// Keep new VMs off a host; VMs on it stay
    Cordon {
        #[command(flatten)]
        host: Host,
        /// Reason to show in `cluster status`; at most 256 bytes
        #[arg(long, value_name = "TEXT", env = "BLIXARD_REASON", value_parser = reason)]
        reason: Option<String>,
    },
    /// Let new VMs on a host again
    Uncordon(Host),
    /// Give a person a role, and print the login with which they get access from other machines
    Grant {
        /// Name of the person: 1 to 63 of a-z, 0-9 and .-_@
        #[arg(value_name = "PERSON")]
        name: PersonName,
        /// Rights of the person
        #[arg(long, value_name = "ROLE", env = "BLIXARD_ROLE", value_parser = PossibleValuesParser::new(ROLES).try_map(|role| role.parse::<UserRole>()))]
        role: UserRole,
        /// Print a login for a person who has one already. It replaces the old key
        #[arg(long, env = "BLIXARD_NEW_LOGIN")]
        new_login: bool,
    },
    /// Take away the access of a person
    Revoke {
        #[arg(value_name = "PERSON")]
        name: PersonName,
    },
    /// Show who has access from other machines
    People,
    /// Show the newest changes, and who has made them
    Audit {
        /// Number of changes; the cluster remembers the newest 10,000
        #[arg(long, short = 'n', value_name = "N", env = "BLIXARD_LINES", default_value_t = 100)]
        lines: u32,
    },
}

/// Commands that work on the data directory of a node that does not run.
#[derive(Clone, Debug, Subcommand)]
pub(super) enum OfflineCommand {
    /// Create a new cluster from a backup: writes the data directory of its first node
    #[command(after_help = NEW_CLUSTER_HELP)]
    Restore {
        /// File that "blixard cluster backup" has written
        #[arg(value_name = "FILE")]
        file: PathBuf,
        /// File that "blixard cluster recovery-key" has written; without it, VMs lose their secrets
        #[arg(long, value_name = "FILE", env = "BLIXARD_RECOVERY_KEY")]
        recovery_key: Option<PathBuf>,
        /// ID for a new host; needed if hosts have joined since the backup [default: the next one in the backup]
        #[arg(long, env = "BLIXARD_ID", value_parser = clap::value_parser!(u64).range(1..=u64::from(u32::MAX)))]
        id: Option<u64>,
        #[command(flatten)]
        place: DataPlace,
    },
    /// Create a new cluster from the data directory of a voter, if most voters have lost their disks
    #[command(after_help = NEW_CLUSTER_HELP)]
    Recover {
        #[command(flatten)]
        place: DataPlace,
        /// Only show how new the state in the data directory is
        #[arg(long, env = "BLIXARD_DRY_RUN")]
        dry_run: bool,
        /// Do not ask for confirmation
        #[arg(long, env = "BLIXARD_YES")]
        yes: bool,
    },
}

const RECOVERY_KEY_HELP: &str = "\
Keep the file away from the hosts and from the backups. With it, anybody who has a backup can read all secrets. A \
new key replaces the old one.";

const MARK_LOST_HELP: &str = "\
Only for hosts that \"blixard cluster status\" shows as \"lost\" or \"awaited\". If the host still runs \
VMs, they run twice. So power it off first. After a restore, it must not start again with its old data \
directory, unless it joins the new cluster.";

const NEW_CLUSTER_HELP: &str = "\
The daemon of this host must be stopped. Afterwards, start it again, and let all other hosts join. \
No VM runs until each host has joined or was marked lost.";

/// The data directory of a node that does not run.
#[derive(Args, Clone, Debug)]
pub(super) struct DataPlace {
    /// Data directory, as for "blixard node"
    #[arg(long, env = "BLIXARD_DATA_DIR", value_name = "DIR")]
    pub(super) data_dir: Option<PathBuf>,
}

#[derive(Args, Clone, Copy, Debug)]
pub(super) struct Host {
    /// ID of the host, such as 3 or n3
    #[arg(value_name = "NODE", env = "BLIXARD_NODE", value_parser = node_id)]
    pub(super) node: NodeId,
}

fn reason(text: &str) -> Result<String, String> {
    match text.len() {
        1..=Write::REASON_LEN_MAX => Ok(text.to_owned()),
        len => Err(format!("it has {len} bytes; write 1 to {}", Write::REASON_LEN_MAX)),
    }
}

pub(super) fn node_id(text: &str) -> Result<NodeId, String> {
    match text.strip_prefix('n').unwrap_or(text).parse() {
        Ok(id) if id > 0 => Ok(NodeId(id)),
        _ => Err("a node ID is a whole number from 1, such as 3 or n3".into()),
    }
}
