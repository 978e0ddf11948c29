//! Texts that people copy or write.

use std::fmt::{Debug, Display};
use std::path::Path;
use std::str::{self, FromStr};

use blixard::cli::vm_file;
use blixard::net::{Invite, Login};
use blixard_node::access::PersonName;
use blixard_node::key::Key;
use blixard_node::spec::VmName;

/// Checks that a text that is accepted is printed as another one with the same meaning.
fn survives<T: FromStr<Err: Debug> + Display + PartialEq + Debug>(text: &str) {
    if let Ok(value) = text.parse::<T>() {
        assert_eq!(value.to_string().parse::<T>().ok(), Some(value));
    }
}

pub(crate) fn texts(bytes: &[u8]) {
    let Ok(text) = str::from_utf8(bytes) else { return };
    survives::<Invite>(text);
    survives::<Key>(text);
    if let Ok(login) = text.parse::<Login>() {
        assert_eq!(login.to_string().parse(), Ok(login));
    }
    assert!(VmName::new(text).map_or(true, |name| name.as_str() == text));
    assert!(PersonName::new(text).map_or(true, |name| name.as_str() == text));
}

pub(crate) fn vm_file(bytes: &[u8]) {
    let Ok(text) = str::from_utf8(bytes) else { return };
    // No file has a path below a file.
    let folder = Path::new("/dev/null/folder");
    match vm_file::read_all("vm.toml", text, folder) {
        Ok(vms) => vms.iter().for_each(|vm| assert_eq!(vm.spec.validate(), Ok(()))),
        Err(error) => assert!(!error.to_string().is_empty()),
    }
}
