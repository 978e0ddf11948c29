//! The VMs that a command is about: names, patterns, labels, or all.

use std::collections::BTreeSet;

use blixard_node::request::VmView;
use blixard_node::spec::VmSpec;
use blixard_proto::v1::ListVmsRequest;
use clap::{Arg, Args};

use super::client::Client;
use super::error::CliError;

/// A selection of VMs. Labels and `--all` have no variables, which would widen every command of a shell.
#[derive(Args, Clone, Debug)]
pub(super) struct Names {
    /// VM names, or patterns with * and ?, such as 'web-*'
    #[arg(value_name = "NAME")]
    names: Vec<String>,
    /// VM name (same as the positional argument); may be repeated
    #[arg(long = "name", id = "flag", value_name = "NAME", env = "BLIXARD_NAME", value_delimiter = ',')]
    flag: Vec<String>,
    /// Only VMs with this label; may be repeated
    #[arg(long = "label", short, value_name = "KEY=VALUE", value_delimiter = ',', value_parser = pair)]
    labels: Vec<(String, String)>,
    /// All VMs
    #[arg(long, short, conflicts_with_all = ["names", "flag"])]
    all: bool,
}

/// Makes a selection mandatory.
pub(super) fn required(names: Arg) -> Arg {
    names.required_unless_present_any(["flag", "labels", "all"])
}

pub(super) fn pair(text: &str) -> Result<(String, String), String> {
    let pair = text.split_once('=').filter(|(key, _)| !key.is_empty() && !key.ends_with('!'));
    pair.map(|(key, value)| (key.into(), value.into())).ok_or_else(|| "write KEY=VALUE".into())
}

pub(super) fn has_labels(spec: &VmSpec, labels: &[(String, String)]) -> bool {
    labels.iter().all(|(key, value)| spec.scheduling.labels.get(key) == Some(value))
}

/// Labels as on the command line.
pub(super) fn show_labels(labels: &[(String, String)]) -> String {
    labels.iter().map(|(key, value)| format!("{key}={value}")).collect::<Vec<_>>().join(",")
}

impl Names {
    /// `--name`, or its environment variable, counts only without arguments.
    fn given(&self) -> &[String] {
        if self.names.is_empty() { &self.flag } else { &self.names }
    }

    /// Each name once.
    pub(super) fn all(&self) -> Vec<String> {
        let mut seen = BTreeSet::new();
        self.given().iter().filter(|name| seen.insert(*name)).cloned().collect()
    }

    pub(super) fn is_everything(&self) -> bool {
        self.all && self.labels.is_empty()
    }

    /// Whether only the cluster knows which VMs are meant.
    pub(super) fn is_search(&self) -> bool {
        self.all || !self.labels.is_empty() || self.given().iter().any(|name| name.contains(['*', '?']))
    }

    pub(super) fn selects(&self, vm: &VmView) -> bool {
        let is_named = self.given().iter().any(|pattern| matches(pattern, vm.name.as_str()));
        (is_named || self.given().is_empty()) && has_labels(&vm.spec, &self.labels)
    }

    /// Replaces patterns and labels by the names of their VMs. Fails if one of them finds nothing.
    pub(super) async fn search(&mut self, client: &mut Client, stale: bool) -> Result<(), CliError> {
        let page = ListVmsRequest { stale, without_payloads: true, ..Default::default() };
        let (_, found) = client.list(page, |vm| self.selects(&vm).then(|| vm.name.to_string())).await?;
        let found: Vec<String> = found.into_iter().flatten().collect();
        let unused = self.given().iter().find(|pattern| !found.iter().any(|name| matches(pattern, name)));
        if unused.is_some() || found.is_empty() && !self.labels.is_empty() {
            let pattern = unused.map(|pattern| format!("{pattern:?}")).unwrap_or_default();
            let selection = format!("{pattern} {}", show_labels(&self.labels)).trim().to_owned();
            return Err(CliError::NoMatch { selection });
        }
        self.names = found;
        Ok(())
    }
}

/// Whether a name fits a pattern, in which `*` stands for any text and `?` for one character.
fn matches(pattern: &str, name: &str) -> bool {
    // For each length: whether the pattern so far fits that much of the name.
    let mut fits: Vec<bool> = (0..=name.len()).map(|len| len == 0).collect();
    for sign in pattern.bytes() {
        let Some(shortest) = fits.iter().position(|fits| *fits) else { return false };
        if sign == b'*' {
            fits[shortest..].fill(true);
        } else {
            let longer =
                name.bytes().zip(&fits).map(|(letter, fits)| *fits && (sign == b'?' || sign == letter));
            fits = [false].into_iter().chain(longer).collect();
        }
    }
    fits[name.len()]
}
