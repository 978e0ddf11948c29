//! The differences between two specs, with the keys of VM files.

use std::collections::{BTreeMap, BTreeSet};

use blixard_node::spec::VmSpec;

use crate::cli::output;
use crate::cli::view::{self, Delta};

/// The fields that differ. Only the cluster knows the `new_secrets`, whose values differ.
pub(super) fn changes(old: &VmSpec, new: &VmSpec, new_secrets: &[String]) -> Vec<Delta> {
    let (old, new) = (fields(old, &[]), fields(new, new_secrets));
    let all: BTreeSet<&String> = old.keys().chain(new.keys()).collect();
    let differs = all.into_iter().filter(|field| old.get(*field) != new.get(*field));
    differs
        .map(|field| Delta {
            field: field.clone(),
            before: old.get(field).cloned(),
            after: new.get(field).cloned(),
        })
        .collect()
}

/// The fields of a spec as text, with the keys of VM files.
fn fields(spec: &VmSpec, new_secrets: &[String]) -> BTreeMap<String, String> {
    let view = view::Spec::from(spec);
    let mut fields = BTreeMap::from([
        ("vcpus".to_owned(), view.vcpus.to_string()),
        ("memory".to_owned(), output::memory(view.memory_mib)),
        ("hypervisor".to_owned(), view.hypervisor.clone()),
        ("restart".to_owned(), view.restart.to_owned()),
        ("failover".to_owned(), view.failover.to_owned()),
        ("local_volume".to_owned(), view.local_volume.to_string()),
    ]);
    for (key, value) in [("spread", &view.spread), ("anti_affinity", &view.anti_affinity)] {
        if !value.is_empty() {
            fields.insert(key.into(), value.clone());
        }
    }
    if view.priority != 0 {
        fields.insert("priority".into(), view.priority.to_string());
    }
    if !view.ports.is_empty() {
        let ports: Vec<String> = view.ports.iter().map(ToString::to_string).collect();
        fields.insert("ports".into(), ports.join(", "));
    }
    let optional = [
        ("on_isolation", spec.on_isolation.map(|_| view.on_isolation.to_owned())),
        ("wait", view.wait),
        ("boot_timeout", view.boot_timeout),
        ("unhealthy_after", view.unhealthy_after),
        ("balloon", view.balloon_mib.map(output::memory)),
    ];
    fields.extend(optional.into_iter().filter_map(|(key, value)| Some((key.to_owned(), value?))));
    for name in view.secrets {
        let value = if new_secrets.contains(&name) { "(new value)" } else { "(hidden)" };
        fields.insert(format!("secrets.{name}"), value.into());
    }
    fields.extend(view.requires.into_iter().map(|(key, value)| (format!("requires.{key}"), value)));
    fields.extend(view.labels.into_iter().map(|(key, value)| (format!("labels.{key}"), value)));
    match view.payload.parse::<toml::Table>() {
        Ok(table) => flatten(&view.hypervisor, &table, &mut fields),
        // Another client may have stored something other than TOML.
        Err(_) => {
            fields.insert(view.hypervisor, view.payload);
        }
    }
    fields
}

/// Adds the keys of a table with the prefix `parent`.
fn flatten(parent: &str, table: &toml::Table, fields: &mut BTreeMap<String, String>) {
    for (key, value) in table {
        let key = format!("{parent}.{key}");
        match value {
            toml::Value::Table(table) if !table.is_empty() => flatten(&key, table, fields),
            toml::Value::String(text) => {
                fields.insert(key, text.clone());
            }
            value => {
                fields.insert(key, value.to_string());
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use std::path::Path;

    use expect_test::{Expect, expect};

    use super::*;
    use crate::cli::output::{Format, Output, Show};
    use crate::cli::vm_file;

    fn check(old: &str, new: &str, expected: Expect) {
        let spec = |text: &str| vm_file::read("web.toml", text, Path::new("/")).unwrap().spec;
        let update = view::Update {
            name: "web".into(),
            updated: false,
            generation: 1,
            changes: changes(&spec(old), &spec(new), &[]),
            restart: Vec::new(),
            packages: None,
        };
        expected.assert_eq(&update.table(Output::new(Format::Table, 0)));
    }

    #[test]
    fn only_fields_that_differ_are_shown() {
        let old = "memory = 64\nports = ['80:80']\n[requires]\nzone = 'a'\n[process]\ncommand = ['true']\nenv = { A = '1' }";
        check(
            old,
            old,
            expect![[r#"
                web: no changes
            "#]],
        );
        check(
            old,
            "memory = 2048\nvcpus = 2\nrestart = 'never'\n[requires]\nzone = 'b'\nssd = 'yes'\n[process]\ncommand = ['false']",
            expect![[r#"
                web: would change
                  memory: 64MiB -> 2GiB
                  ports: 80:80/tcp -> (none)
                  process.command: ["true"] -> ["false"]
                  process.env.A: 1 -> (none)
                  requires.ssd: (none) -> yes
                  requires.zone: a -> b
                  restart: always -> never
                  vcpus: 1 -> 2
            "#]],
        );
        check(
            old,
            "memory = 64\n[qemu]\nkernel = '/k'",
            expect![[r#"
            web: would change
              hypervisor: process -> qemu
              ports: 80:80/tcp -> (none)
              process.command: ["true"] -> (none)
              process.env.A: 1 -> (none)
              qemu.kernel: (none) -> /k
              requires.zone: a -> (none)
        "#]],
        );
    }

    #[test]
    fn text_of_several_lines_is_shown_as_a_diff() {
        let nix = |port: u16| {
            format!(
                "memory = 64\n[microvm-nix]\nfile = '''\n{{ pkgs, ... }}:\n{{\n  a = 1;\n  b = 2;\n  c = 3;\n  \
                 port = {port};\n  d = 4;\n}}\n'''"
            )
        };
        check(
            &nix(80),
            &nix(81),
            expect![[r#"
            web: would change
              microvm-nix.file:
                    b = 2;
                    c = 3;
                -   port = 80;
                +   port = 81;
                    d = 4;
                  }
        "#]],
        );
        check(
            &nix(80),
            "memory = 64\n[microvm-nix]\nflake = 'github:me/vms#web'",
            expect![[r#"
            web: would change
              microvm-nix.file:
                - { pkgs, ... }:
                - {
                -   a = 1;
                -   b = 2;
                -   c = 3;
                -   port = 80;
                -   d = 4;
                - }
              microvm-nix.flake: (none) -> github:me/vms#web
        "#]],
        );
    }
}
