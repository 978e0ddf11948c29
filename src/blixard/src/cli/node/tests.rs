//! Tests of the options of the daemon.

use super::*;

#[test]
fn id_comes_from_the_options_or_the_data_directory() {
    use clap::Parser as _;
    let by = Member::at(NodeId(1), "a:1");
    let key = KeyPair::generate().expect("random numbers");
    let invite = Invite::new(ClusterId(1), NodeId(4), &by, &key, std::time::SystemTime::now()).to_string();
    let id = |args: &[&str], stored| {
        let cli = crate::cli::Cli::parse_from([&["blixard", "node"], args].concat());
        let crate::cli::Command::Node(args) = cli.command else { return None };
        check_id(&args).and_then(|()| node_id(&args, stored)).ok().map(|id| id.0)
    };
    assert_eq!(id(&[], None), Some(1));
    assert_eq!(id(&[], Some(NodeId(7))), Some(7));
    assert_eq!(id(&["--id", "2", "--peer", "a:1"], None), Some(2));
    assert_eq!(id(&["--peer", "a:1"], None), None);
    assert_eq!(id(&["--peer", "a:1"], Some(NodeId(7))), Some(7));
    assert_eq!(id(&["--join", &invite], None), Some(4));
    assert_eq!(id(&["--join", &invite, "--id", "4"], None), Some(4));
    assert_eq!(id(&["--join", &invite, "--id", "5"], None), None);
}
