//! Commands of a user, in the folder of a cluster.

use std::fs;
use std::process::Command;

use blixard_tests::binary::{blixard, simulator};

use super::cluster::Cluster;

impl Cluster {
    pub(crate) fn write_file(&self, path: &str, text: &str) {
        let path = self.folder().join(path);
        fs::create_dir_all(path.parent().unwrap()).unwrap();
        fs::write(path, text).unwrap();
    }

    pub(crate) fn typed(&self, line: &str) -> Command {
        let servers: Vec<&str> = self.ids().into_iter().map(|id| self.address(id)).collect();
        let mut command = Command::new(blixard());
        command.env_clear().env("BLIXARD_SERVER", servers.join(",")).env("BLIXARD_TIMEOUT", "2m");
        command.args(line.split(' ')).current_dir(self.folder());
        command
    }

    /// Runs a command, and checks its exit code and a part of what it prints. Returns its result.
    #[track_caller]
    pub(crate) fn check(&self, line: &str, exit: i32, part: &str) -> String {
        check(&mut self.typed(line), exit, part)
    }

    /// The same for a command of the simulator.
    #[track_caller]
    pub(crate) fn check_simulator(&self, line: &str, exit: i32, part: &str) -> String {
        check(Command::new(simulator()).args(line.split(' ')).current_dir(self.folder()), exit, part)
    }
}

#[track_caller]
pub(crate) fn check(command: &mut Command, exit: i32, part: &str) -> String {
    let output = command.output().unwrap();
    let [out, err] = [output.stdout, output.stderr].map(|bytes| String::from_utf8(bytes).unwrap());
    println!("$ {:?}\n{out}{err}", command.get_args().collect::<Vec<_>>());
    assert_eq!(output.status.code(), Some(exit));
    assert!(out.contains(part) || err.contains(part), "{part:?} is missing");
    out
}
