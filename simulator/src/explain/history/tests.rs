use blixard_node::spec::VmName;
use expect_test::expect;

use super::*;

fn noted(second: u64, by: u64, note: Note) -> Noted {
    Noted { at: WallMs(second * 1_000), by: NodeId(by), revision: Revision(0), note }
}

/// A decision that the hosts 1 and 2 have both applied.
fn decided(second: u64, note: &Note) -> [Noted; 2] {
    [1, 2].map(|by| Noted { revision: Revision(second), ..noted(second, by, note.clone()) })
}

fn vm(name: &str, news: VmNews) -> Note {
    Note::Vm { vm: VmName::new(name).unwrap(), news }
}

fn told(subject: Subject<'_>, notes: &[Noted]) -> String {
    history(subject, notes.to_vec())
        .iter()
        .map(|line| format!("{:>2} {}\n", line.at.0 / 1_000, line.text))
        .collect()
}

#[test]
fn freeze_has_the_lost_majority_as_its_cause() {
    let (silent, silent_for) = (vec![NodeId(1), NodeId(3)], Duration::from_secs(3));
    let notes = [
        noted(12, 2, Note::NoMajority { silent, silent_for }),
        noted(12, 2, Note::LeaseEnded { silent_for }),
        noted(12, 2, vm("web-1", VmNews::Frozen)),
        noted(12, 2, vm("web-2", VmNews::Frozen)),
        noted(27, 1, Note::Started { earlier: Some(WallMs(9_000)) }),
        noted(28, 2, Note::LeaseRenewed),
        noted(28, 2, vm("web-1", VmNews::Continued)),
        noted(28, 2, vm("web-2", VmNews::Continued)),
    ];
    expect![[r"
         9 hosts 1 and 3 stopped answering: host 2 lost its majority
        12 the lease of host 2 ended
        12 web-1 was frozen on host 2, so that it cannot run twice
        28 a majority was reachable again: web-1 continued on host 2
    "]]
    .assert_eq(&told(Subject::Vm("web-1", Some(NodeId(2))), &notes));
    let cluster = told(Subject::Cluster, &notes);
    assert!(
        cluster.contains("web-1 and web-2 were frozen on host 2, so that they cannot run twice"),
        "{cluster}"
    );
    assert!(cluster.contains(" 9 the daemon of host 1 was killed"), "{cluster}");
}

#[test]
fn failover_is_told_once_and_follows_the_vm() {
    let (host, web) = (NodeId(3), VmName::new("web").unwrap());
    let mut notes = vec![noted(14, 1, Note::Silent { host, silent_for: Duration::from_secs(4) })];
    notes.extend(decided(14, &Note::Lost { host }));
    notes.extend(decided(15, &Note::Assigned { vm: web, from: Some(host), to: NodeId(1) }));
    notes.extend([noted(16, 1, vm("web", VmNews::Started)), noted(17, 1, vm("other", VmNews::Started))]);
    notes.extend(decided(30, &Note::Available { host }));
    notes.push(noted(40, 1, Note::DiskSpace { is_low: true }));
    expect![[r"
        10 host 3 stopped sending heartbeats to the leader
        14 host 3 was marked lost, because its lease had ended
        15 web was assigned to host 1, because host 3 was lost
        16 web started on host 1
        40 host 1 became low on disk space
    "]]
    .assert_eq(&told(Subject::Vm("web", Some(NodeId(1))), &notes));
    assert_eq!(told(Subject::Host(host), &notes).lines().count(), 4);
    assert_eq!(told(Subject::Host(NodeId(2)), &notes), "");
}

#[test]
fn many_names_are_counted() {
    let vms: Vec<_> = (1..=7).map(|number| format!("v{number}")).collect();
    assert_eq!([names(&vms[..5]), names(&vms)], ["v1, v2, v3, v4 and v5", "v1, v2, v3, v4 and 3 more"]);
}

#[test]
fn host_that_stood_still_does_not_blame_the_others() {
    let (silent, lasted) = (vec![NodeId(1), NodeId(3)], Duration::from_secs(13));
    let notes = [
        noted(23, 2, Note::StoodStill { lasted }),
        noted(23, 2, Note::NoMajority { silent, silent_for: lasted }),
        noted(13, 2, vm("web", VmNews::Frozen)),
    ];
    expect![[r"
        10 the daemon of host 2 stood still for 13.0 s: it was suspended, or its disk was slow
        13 web was frozen on host 2, so that it cannot run twice
    "]]
    .assert_eq(&told(Subject::Vm("web", Some(NodeId(2))), &notes));
}
