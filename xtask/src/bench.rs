//! `cargo xtask bench-etcd` and `bench-hosts`: build and run the benchmarks of `tests/bench`.

use std::path::{Path, PathBuf};
use std::process::Command;

#[derive(Debug, clap::Args)]
#[command(disable_help_flag = true)]
pub(crate) struct Args {
    /// Options of the benchmark. `--help` lists them.
    #[arg(trailing_var_arg = true, allow_hyphen_values = true)]
    options: Vec<String>,
}

pub(crate) fn against_etcd(Args { options }: &Args) -> Result<bool, String> {
    let is_given =
        options.iter().any(|option| option.starts_with("--etcd") || option.starts_with("--against"));
    let etcd = if is_given { PathBuf::from("etcd") } else { debian_etcd()? };
    succeeds(benchmark("etcd")?.arg("--etcd").arg(etcd).args(options))
}

pub(crate) fn many_hosts(Args { options }: &Args) -> Result<bool, String> {
    succeeds(benchmark("hosts")?.args(options))
}

fn benchmark(name: &str) -> Result<Command, String> {
    let build = ["build", "--release", "-p", "blixard", "-p", "blixard-bench"];
    if !succeeds(Command::new("cargo").args(build).current_dir(root()))? {
        return Err("the benchmark does not build".into());
    }
    let mut command = Command::new(target().join("release/blixard-bench"));
    // The folder for temporary files may be in memory, where a sync takes no time.
    command.arg(name).arg("--blixard").arg(target().join("release/blixard")).arg("--folder").arg(target());
    Ok(command)
}

/// Unpacks Debian's package. An installation would need root, and would start a server.
fn debian_etcd() -> Result<PathBuf, String> {
    let program = target().join("etcd/usr/bin/etcd");
    let script = "mkdir -p etcd && cd etcd && apt-get download etcd-server && dpkg -x etcd-server*.deb .";
    if program.exists() || succeeds(Command::new("sh").args(["-c", script]).current_dir(target()))? {
        return Ok(program);
    }
    Err("cannot get Debian's package etcd-server. Run \"apt-get update\", or add --etcd PROGRAM.".into())
}

fn root() -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join("..")
}

fn target() -> PathBuf {
    root().join(std::env::var_os("CARGO_TARGET_DIR").unwrap_or("target".into()))
}

fn succeeds(command: &mut Command) -> Result<bool, String> {
    let status =
        command.status().map_err(|error| format!("cannot run {:?}: {error}", command.get_program()))?;
    Ok(status.success())
}
