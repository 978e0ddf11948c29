use super::*;
use crate::ids::{ClusterId, NodeId};
use crate::key::Key;
use crate::spec::VmName;

fn private(number: u8) -> PrivateKey {
    PrivateKey([number; 32])
}

fn nonce(term: u64, number: u64) -> Nonce {
    Nonce { cluster: ClusterId(1), term, number }
}

fn reader(number: u8) -> Reader {
    Reader { node: NodeId(number.into()), key: private(number).public() }
}

/// Lets node `leader` share the keyring with `readers`, until nothing is left to do.
fn share(keyring: &mut Keyring, leader: u8, readers: &[u8], members: &[u8]) -> usize {
    let readers: Vec<_> = readers.iter().map(|number| reader(*number)).collect();
    let is_member = |node: NodeId| members.iter().any(|member| u64::from(*member) == node.0);
    for changes in 0.. {
        let own = private(leader);
        let nonce = nonce(u64::from(leader), changes as u64);
        let change = keyring.next_change((NodeId(leader.into()), &own), &readers, is_member, nonce);
        let Some(change) = change else { return changes };
        assert!(changes < 3, "it never ends: {change:?}");
        keyring.apply(&change);
    }
    0
}

fn secrets() -> Secrets {
    Secrets::Open(BTreeMap::from([
        ("key".into(), b"1234".to_vec().into()),
        ("empty".into(), Secret::default()),
    ]))
}

fn vm(name: &str) -> VmName {
    VmName::new(name).unwrap()
}

fn sealed(keyring: &Keyring, node: u8) -> Secrets {
    let keyring = keyring.open(NodeId(node.into()), &private(node)).unwrap();
    keyring.seal(&vm("web"), &secrets(), nonce(1, 99)).unwrap()
}

fn unsealed(keyring: &Keyring, node: u8, name: &str, secrets: &Secrets) -> Option<Secrets> {
    keyring.open(NodeId(node.into()), &private(node))?.unseal(&vm(name), secrets)
}

#[test]
fn only_readers_open_secrets_and_only_for_their_vm() {
    let mut keyring = Keyring::default();
    assert_eq!(share(&mut keyring, 1, &[1, 2], &[1, 2, 3]), 1);
    let sealed = sealed(&keyring, 1);
    for node in [1, 2] {
        assert_eq!(unsealed(&keyring, node, "web", &sealed), Some(secrets()));
        assert_eq!(unsealed(&keyring, node, "db", &sealed), None);
    }
    assert_eq!(unsealed(&keyring, 3, "web", &sealed), None);
    assert_eq!(keyring.open(NodeId(2), &private(3)), None, "another key does not help");
    assert!(!format!("{:?}{sealed:?}", secrets()).contains("1234"));
}

#[test]
fn new_voter_gets_the_same_key_from_any_leader() {
    let mut keyring = Keyring::default();
    share(&mut keyring, 1, &[1, 2], &[1, 2, 3]);
    let sealed = sealed(&keyring, 1);
    assert_eq!(share(&mut keyring, 2, &[1, 2, 3], &[1, 2, 3]), 1);
    assert_eq!(keyring.newest, 1);
    assert_eq!(unsealed(&keyring, 3, "web", &sealed), Some(secrets()));
}

#[test]
fn removed_member_cannot_open_new_secrets_and_old_ones_stay_readable() {
    let mut keyring = Keyring::default();
    share(&mut keyring, 1, &[1, 2, 3], &[1, 2, 3]);
    let old = sealed(&keyring, 1);
    let stolen = keyring.open(NodeId(3), &private(3)).unwrap();
    for (removed, readers) in [(3, &[1, 2][..]), (2, &[1])] {
        assert_eq!(share(&mut keyring, 1, readers, readers), 1, "{removed} was removed");
    }
    let new = sealed(&keyring, 1);
    assert_eq!((keyring.newest, keyring.earlier.len()), (3, 2));
    assert_eq!(stolen.unseal(&vm("web"), &new), None);
    for secrets_of_any_age in [old, new] {
        assert_eq!(unsealed(&keyring, 1, "web", &secrets_of_any_age), Some(secrets()));
    }
}

#[test]
fn cluster_that_lost_its_key_gets_a_new_one() {
    let mut keyring = Keyring::default();
    share(&mut keyring, 1, &[1], &[1]);
    let old = sealed(&keyring, 1);
    assert_eq!(share(&mut keyring, 4, &[4], &[1, 4]), 1);
    assert_eq!(unsealed(&keyring, 4, "web", &old), None);
    let new = sealed(&keyring, 4);
    assert_eq!(unsealed(&keyring, 4, "web", &new), Some(secrets()));
}

#[test]
fn operator_can_open_secrets_until_another_one_replaces_him() {
    let mut keyring = Keyring::default();
    share(&mut keyring, 1, &[1], &[1]);
    let operator = |number| Reader { node: Reader::RECOVERY, key: private(number).public() };
    let share = |keyring: &mut Keyring, number| {
        keyring.recovery = Some(operator(number).key);
        let readers = [reader(1), operator(number)];
        while let Some(change) =
            keyring.next_change((NodeId(1), &private(1)), &readers, |_| true, nonce(7, number.into()))
        {
            keyring.apply(&change);
        }
    };
    share(&mut keyring, 50);
    let old = sealed(&keyring, 1);
    let opened = keyring.open(Reader::RECOVERY, &private(50)).unwrap();
    assert_eq!(opened.unseal(&vm("web"), &old), Some(secrets()));
    share(&mut keyring, 51);
    assert_eq!(keyring.open(Reader::RECOVERY, &private(50)), None);
    let opened = keyring.open(Reader::RECOVERY, &private(51)).unwrap();
    assert_eq!(opened.unseal(&vm("web"), &old), Some(secrets()));
}

#[test]
fn operator_gives_the_key_to_the_first_node_of_a_restored_cluster() {
    let mut keyring = Keyring { recovery: Some(private(50).public()), ..Keyring::default() };
    let operator = Reader { node: Reader::RECOVERY, key: private(50).public() };
    let change = keyring.next_change((NodeId(1), &private(1)), &[reader(1), operator], |_| true, nonce(1, 1));
    keyring.apply(&change.unwrap());
    let old = sealed(&keyring, 1);
    keyring.share_with(reader(7), &private(51), nonce(2, 1));
    assert!(!keyring.is_readable_by(NodeId(7)), "that is another key");
    keyring.share_with(reader(7), &private(50), nonce(2, 1));
    assert_eq!(unsealed(&keyring, 7, "web", &old), Some(secrets()));
    assert_eq!(share(&mut keyring, 7, &[7], &[1, 7]), 0, "the cluster continues with this key");
}

#[test]
fn change_for_an_older_keyring_has_no_effect() {
    let mut keyring = Keyring::default();
    share(&mut keyring, 1, &[1], &[1]);
    let before = keyring.clone();
    for key in [0, 3] {
        keyring.apply(&KeyringChange { key, copies: Vec::new(), earlier: None });
        assert_eq!(keyring, before);
    }
    let copies = before.copies.clone();
    keyring.apply(&KeyringChange { key: 1, copies, earlier: None });
    assert_eq!(keyring, before, "nobody gets two copies");
}

#[test]
fn damaged_copies_and_secrets_are_refused() {
    let mut keyring = Keyring::default();
    share(&mut keyring, 1, &[1], &[1]);
    let Secrets::Sealed { names, key, sealed } = sealed(&keyring, 1) else { panic!("it is sealed") };
    for at in 0..sealed.0.len() {
        let mut damaged = sealed.clone();
        damaged.0[at] ^= 1;
        let damaged = Secrets::Sealed { names: names.clone(), key, sealed: damaged };
        assert_eq!(unsealed(&keyring, 1, "web", &damaged), None, "byte {at}");
    }
    for key in [0, 2, u64::MAX] {
        let other = Secrets::Sealed { names: names.clone(), key, sealed: sealed.clone() };
        assert_eq!(unsealed(&keyring, 1, "web", &other), None);
    }
    keyring.copies[0].sealed.0.truncate(10);
    assert_eq!(keyring.open(NodeId(1), &private(1)), None);
}

#[test]
fn key_that_everybody_can_open_gets_no_copy() {
    let mut small_order = [0; 32];
    small_order[0] = 1;
    for key in [[0; 32], small_order, [2; 32]] {
        let invalid = Reader { node: NodeId(2), key: Key(key) };
        let keyring = Keyring::default();
        let change =
            keyring.next_change((NodeId(1), &private(1)), &[reader(1), invalid], |_| true, nonce(1, 1));
        assert_eq!(change.unwrap().copies.len(), 1, "{key:?}");
    }
}

#[test]
fn nonces_differ_in_each_part() {
    let all = [nonce(0, 0), nonce(1, 0), nonce(0, 1), Nonce { cluster: ClusterId(2), ..nonce(0, 0) }];
    let all = all.map(|nonce| private(1).derive(nonce));
    for (at, one) in all.iter().enumerate() {
        assert!(!all[at + 1..].contains(one));
    }
}

#[test]
fn secrets_outside_their_limits_are_refused() {
    let check = |name: &str, len: usize| {
        Secrets::Open(BTreeMap::from([(name.into(), vec![b'x'; len].into())])).validate().is_ok()
    };
    for name in ["a", "db-password", "A_b.9", &"x".repeat(28)] {
        assert!(check(name, Secrets::VALUES_LEN_MAX), "{name}");
    }
    for name in ["", ".", "..", ".a", "a/b", "a b", "a,b", "é", &"x".repeat(29)] {
        assert!(!check(name, 1), "{name}");
    }
    assert!(!check("a", Secrets::VALUES_LEN_MAX + 1));
    let many = |count: usize| {
        Secrets::Open((0..count).map(|number| (number.to_string(), Secret::default())).collect()).validate()
    };
    assert_eq!(many(64), Ok(()));
    assert_eq!(many(65), Err("65 secrets: at most 64".into()));
}

#[test]
fn largest_secrets_can_be_sealed() {
    let mut keyring = Keyring::default();
    share(&mut keyring, 1, &[1], &[1]);
    let values = Secrets::VALUES_LEN_MAX / Secrets::LEN_MAX;
    let name = |number: usize| format!("{number:0>len$}", len = Secrets::NAME_LEN_MAX);
    let largest: BTreeMap<_, Secret> =
        (0..Secrets::LEN_MAX).map(|number| (name(number), vec![1; values].into())).collect();
    let largest = Secrets::Open(largest);
    assert_eq!(largest.validate(), Ok(()));
    let opened = keyring.open(NodeId(1), &private(1)).unwrap();
    assert_eq!(opened.seal(&vm("web"), &largest, nonce(1, 1)).unwrap().validate(), Ok(()));
}

#[test]
fn answers_contain_only_names() {
    let Secrets::Sealed { names, key, sealed } = secrets().hidden() else { panic!("it is hidden") };
    assert_eq!((names, key, sealed), (vec!["empty".into(), "key".into()], 0, Sealed::default()));
    assert_eq!(Secrets::default().hidden(), Secrets::default());
}
