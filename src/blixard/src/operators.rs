//! The group of this machine whose members have the role `operator`.

use std::fs;

/// The group whose members may operate the system's daemon.
const OPERATORS: &str = "blixard";

/// The ID of the group whose members may operate the system's daemon, if there is one.
pub(crate) fn operators() -> Option<u32> {
    group_id(&fs::read_to_string("/etc/group").ok()?, OPERATORS)
}

/// The ID of a group in the format of `/etc/group`.
fn group_id(groups: &str, name: &str) -> Option<u32> {
    let mut groups = groups.lines().map(|line| line.split(':'));
    groups.find_map(|mut fields| (fields.next() == Some(name)).then(|| fields.nth(1)?.parse().ok())?)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn group_has_the_id_in_its_own_line() {
        let groups = "root:x:0:\nblixard-old:x:7:\nblixard:x:990:alice,bob\nkvm:x:8:blixard\n";
        assert_eq!((group_id(groups, "blixard"), group_id(groups, "kvm")), (Some(990), Some(8)));
        assert_eq!((group_id(groups, "x"), group_id("blixard:x:", "blixard")), (None, None));
    }
}
