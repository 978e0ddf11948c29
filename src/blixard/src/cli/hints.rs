//! Hints for commands that do not exist, but have another name here.

use clap::error::{ContextKind, ContextValue, ErrorKind};
use clap::{Command, Error};

/// Adds a hint to the error of an unknown command. `args` are the arguments of the program.
pub(super) fn add_to(error: &mut Error, cli: &Command, args: &[String]) {
    if error.kind() != ErrorKind::InvalidSubcommand {
        return;
    }
    let Some(ContextValue::String(word)) = error.get(ContextKind::InvalidSubcommand).cloned() else { return };
    let before = args.iter().take_while(|arg| **arg != word);
    let group = before.last().map(String::as_str).filter(|arg| ["vm", "cluster"].contains(arg));
    if let Some(hint) = hint(cli, group, &word) {
        error.remove(ContextKind::SuggestedSubcommand);
        error.insert(ContextKind::Suggested, ContextValue::StyledStrs(vec![hint.into()]));
    }
}

fn hint(cli: &Command, group: Option<&str>, word: &str) -> Option<String> {
    let Some(group) = group else {
        let has_it =
            |group: &&str| cli.find_subcommand(group).is_some_and(|g| g.find_subcommand(word).is_some());
        let group = ["vm", "cluster"].into_iter().find(has_it);
        return group.map(|group| run(group, word)).or_else(|| hint(cli, Some("vm"), word));
    };
    let command = match (group, word) {
        ("vm", "remove" | "destroy") => "delete",
        ("vm", "info" | "inspect" | "get" | "describe") => "status",
        ("vm", "add" | "new") => "create",
        ("vm", "set") => "update",
        ("cluster", "rm" | "remove" | "delete") => "leave",
        ("cluster", "add") => "join",
        ("cluster", "ls" | "list" | "show" | "info" | "members") => "status",
        _ => return None,
    };
    Some(run(group, command))
}

fn run(group: &str, command: &str) -> String {
    format!("run 'blixard {group} {command}'")
}
