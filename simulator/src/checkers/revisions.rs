//! Answers against revisions: an answer shows exactly the state of its revision, a write took effect at the
//! revision it names, and a request sent after an answer sees that answer's revision or a later one.

use blixard_node::ids::Revision;
use blixard_node::request::{Consistency, Read, Request, Response, VmView};
use blixard_node::spec::VmName;

use super::Finding;
use super::replay::{Facts, Replay};
use crate::trace::wording::list;
use crate::workload::history::{Operation, Outcome, revision_of};

/// Checks a finished operation. The result says whether anything could be compared.
pub(super) fn check(operation: &Operation, replay: &Replay) -> Result<bool, Finding> {
    let Outcome::Answered(reply) = &operation.outcome else { return Ok(false) };
    let Some(revision) = revision_of(reply) else { return Ok(false) };
    let stale = matches!(operation.request, Request::Read { consistency: Consistency::Stale, .. });
    if revision < operation.floor && !stale {
        let message = format!(
            "client {} got the state of revision {}, but a client had seen revision {} before the request",
            operation.client, revision.0, operation.floor.0
        );
        return Err(about(operation, "real-time-order", message).index(operation.floor.0));
    }
    let newest = replay.newest_applied();
    if newest.is_none_or(|newest| revision > newest) {
        let newest = newest.unwrap_or_default();
        let message = format!(
            "client {} got revision {}, but no node has applied more than entry {}",
            operation.client, revision.0, newest.0
        );
        return Err(about(operation, "durability", message).index(revision.0));
    }
    if !replay.knows(revision) {
        return Ok(false);
    }
    match reply {
        Ok(Response::Written { .. }) => written(operation, revision, replay),
        Ok(Response::Vm { vm, .. }) => shown(operation, revision, replay, std::slice::from_ref(&**vm)),
        Ok(Response::Vms { vms, next, .. }) => {
            shown(operation, revision, replay, vms)?;
            listed(operation, revision, replay, vms, next.as_ref())
        }
        _ => Ok(true),
    }
}

fn about(operation: &Operation, property: &'static str, message: String) -> Finding {
    Finding::new(property, message).operations([operation.invoked.order])
}

fn written(operation: &Operation, revision: Revision, replay: &Replay) -> Result<bool, Finding> {
    let Request::Write { id, .. } = &operation.request else { return Ok(false) };
    let executed = replay.executed_at(*id);
    if executed == Some(revision) {
        return Ok(true);
    }
    let message = match executed {
        None if !replay.has_applied(revision) => return Ok(false),
        Some(executed) => {
            format!("a write was acknowledged at revision {}, but took effect at {}", revision.0, executed.0)
        }
        None => format!("a write was acknowledged at revision {}, but is not in that entry", revision.0),
    };
    Err(about(operation, "durability", message).index(revision.0))
}

fn shown(
    operation: &Operation,
    revision: Revision,
    replay: &Replay,
    views: &[VmView],
) -> Result<bool, Finding> {
    for view in views {
        let shown = Facts::shown(view);
        let actual = replay.vm_at(&view.name, revision);
        let shown = actual.map_or(shown, |actual| shown.with_replaced_reason(&actual));
        if actual != Some(shown) {
            let difference = match actual {
                None => "which did not exist".into(),
                Some(actual) => format!("with {}", shown.difference(&actual)),
            };
            let message = format!(
                "client {} got VM {} at revision {}, {difference}",
                operation.client, view.name, revision.0
            );
            return Err(about(operation, "reads-match-revisions", message).index(revision.0));
        }
    }
    Ok(true)
}

/// Whether a page of the list has all VMs from where it was to begin to where it says that it ends.
fn listed(
    operation: &Operation,
    revision: Revision,
    replay: &Replay,
    views: &[VmView],
    next: Option<&VmName>,
) -> Result<bool, Finding> {
    let after = match &operation.request {
        Request::Read { read: Read::ListVms(page), .. } => page.after.as_ref(),
        _ => None,
    };
    let in_page =
        |name: &&VmName| after.is_none_or(|after| *name > after) && next.is_none_or(|last| *name <= last);
    let got: Vec<_> = views.iter().map(|view| &view.name).collect();
    let expected: Vec<_> = replay.vms_at(revision).map(|(name, _)| name).filter(in_page).collect();
    if got == expected {
        return Ok(true);
    }
    let names = |names: Vec<&VmName>| list(names.iter().map(ToString::to_string));
    let message = format!(
        "client {} listed the VMs at revision {}: it got {}, but there were {}",
        operation.client,
        revision.0,
        names(got),
        names(expected)
    );
    Err(about(operation, "reads-match-revisions", message).index(revision.0))
}

#[cfg(test)]
mod tests {
    use blixard_node::ids::{ClientId, Generation, RequestId};
    use blixard_node::request::{Reply, VmPage, Write};
    use blixard_node::time::Time;

    use super::super::replay::tests::Cluster;
    use super::*;
    use crate::workload::history::Moment;

    fn operation(request: Request, floor: u64, reply: Reply) -> Operation {
        let moment = |order| Moment { at: Time(order), order };
        Operation {
            client: 0,
            request,
            invoked: moment(1),
            ended: moment(2),
            floor: Revision(floor),
            attempts: 1,
            outcome: Outcome::Answered(reply),
        }
    }

    fn list(cluster: &Cluster, revision: u64, floor: u64) -> Operation {
        let vms = cluster.state.vms.values().map(|vm| vm.view()).collect();
        let request =
            Request::Read { read: Read::ListVms(VmPage::default()), consistency: Consistency::Linearizable };
        operation(request, floor, Ok(Response::Vms { revision: Revision(revision), vms, next: None }))
    }

    fn ack(sequence: u64, revision: u64) -> Operation {
        let id = RequestId { client: ClientId(1), sequence, born: Revision(0) };
        let name = VmName::new("a").expect("a name");
        let request = Request::Write { id, write: Write::StopVm { name, generation: None } };
        let (revision, generation) = (Revision(revision), Generation(1));
        operation(request, 0, Ok(Response::Written { revision, generation }))
    }

    /// A VM `a` from revision 3 on and a VM `b` from revision 4 on.
    fn cluster() -> (Cluster, Replay) {
        let mut cluster = Cluster::new();
        let mut replay = Replay::default();
        cluster.feed(&mut replay).expect("holds");
        cluster.create("a", 1);
        cluster.feed(&mut replay).expect("holds");
        cluster.create("b", 2);
        cluster.feed(&mut replay).expect("holds");
        (cluster, replay)
    }

    #[test]
    fn state_of_the_revision_passes() {
        let (cluster, replay) = cluster();
        let newest = cluster.state.revision.0;
        assert_eq!(check(&list(&cluster, newest, newest), &replay), Ok(true));
        let get = Request::Read {
            read: Read::GetVm { name: VmName::new("a").expect("a name") },
            consistency: Consistency::Linearizable,
        };
        let vm = Box::new(cluster.state.vms.values().next().expect("a VM").view());
        let revision = Revision(newest - 1);
        assert_eq!(check(&operation(get, 0, Ok(Response::Vm { revision, vm })), &replay), Ok(true));
    }

    #[test]
    fn different_state_is_reported() {
        let (cluster, replay) = cluster();
        let newest = cluster.state.revision.0;
        let property = |operation: &Operation| check(operation, &replay).unwrap_err().property;
        assert_eq!(property(&list(&cluster, newest - 1, 0)), "reads-match-revisions", "VM b came later");
        let mut short = list(&cluster, newest, 0);
        let Outcome::Answered(Ok(Response::Vms { vms, .. })) = &mut short.outcome else { panic!("a list") };
        vms.pop();
        assert_eq!(property(&short), "reads-match-revisions");
        let mut other = list(&cluster, newest, 0);
        let Outcome::Answered(Ok(Response::Vms { vms, .. })) = &mut other.outcome else { panic!("a list") };
        vms[0].generation = Generation(9);
        assert_eq!(property(&other), "reads-match-revisions");
    }

    #[test]
    fn page_has_all_vms_between_its_ends() {
        let (cluster, replay) = cluster();
        let newest = cluster.state.revision.0;
        let name = |text: &str| VmName::new(text).ok();
        let page = |after: Option<VmName>, shown: &[&str], ends: Option<VmName>| {
            let mut page = list(&cluster, newest, 0);
            let read = Read::ListVms(VmPage { after, ..VmPage::default() });
            page.request = Request::Read { read, consistency: Consistency::Linearizable };
            let Outcome::Answered(Ok(Response::Vms { vms, next, .. })) = &mut page.outcome else {
                panic!("a list")
            };
            vms.retain(|vm| shown.contains(&vm.name.as_str()));
            *next = ends;
            check(&page, &replay).map_err(|finding| finding.property)
        };
        assert_eq!(page(None, &["a"], name("a")), Ok(true));
        assert_eq!(page(name("a"), &["b"], None), Ok(true));
        assert_eq!(page(name("b"), &[], None), Ok(true));
        for (after, shown, ends) in [
            (None, &["a"][..], None),
            (None, &["a"], name("b")),
            (None, &["a", "b"], name("a")),
            (name("a"), &["a", "b"], None),
            (name("a"), &["a"], None),
            (name("a"), &[], None),
        ] {
            assert_eq!(page(after.clone(), shown, ends), Err("reads-match-revisions"), "{after:?} {shown:?}");
        }
    }

    #[test]
    fn older_state_is_reported() {
        let (cluster, replay) = cluster();
        let newest = cluster.state.revision.0;
        let finding = check(&list(&cluster, newest, newest + 1), &replay).unwrap_err();
        assert_eq!(finding.property, "real-time-order");
        let mut stale = list(&cluster, newest, newest + 1);
        stale.request =
            Request::Read { read: Read::ListVms(VmPage::default()), consistency: Consistency::Stale };
        assert_eq!(check(&stale, &replay), Ok(true));
    }

    #[test]
    fn acknowledged_write_is_at_its_revision() {
        let (cluster, replay) = cluster();
        let newest = cluster.state.revision.0;
        assert_eq!(check(&ack(2, newest), &replay), Ok(true));
        for (sequence, revision) in [(2, newest - 1), (3, newest), (2, newest + 1)] {
            assert_eq!(check(&ack(sequence, revision), &replay).unwrap_err().property, "durability");
        }
    }

    fn message(operation: &Operation, replay: &Replay) -> String {
        check(operation, replay).unwrap_err().message
    }

    #[test]
    fn messages_name_the_client_the_revision_and_the_values() {
        let (cluster, replay) = cluster();
        let newest = cluster.state.revision.0;
        let early = list(&cluster, newest, newest + 1);
        assert_eq!(
            message(&early, &replay),
            format!(
                "client 0 got the state of revision {newest}, but a client had seen revision {} before the request",
                newest + 1
            )
        );
        let told = format!("client 0 got revision 9, but no node has applied more than entry {newest}");
        assert_eq!(message(&list(&cluster, 9, 0), &replay), told);
        let mut short = list(&cluster, newest, 0);
        let Outcome::Answered(Ok(Response::Vms { vms, .. })) = &mut short.outcome else { panic!("a list") };
        vms.pop();
        let told = format!("client 0 listed the VMs at revision {newest}: it got a, but there were a and b");
        assert_eq!(message(&short, &replay), told);
        let Outcome::Answered(Ok(Response::Vms { vms, .. })) = &mut short.outcome else { panic!("a list") };
        vms[0].generation = Generation(9);
        let told =
            format!("client 0 got VM a at revision {newest}, with generation 9 instead of generation 1");
        assert_eq!(message(&short, &replay), told);
    }

    #[test]
    fn message_names_both_revisions_of_a_misplaced_write() {
        let (cluster, replay) = cluster();
        let newest = cluster.state.revision.0;
        let elsewhere = message(&ack(2, newest - 1), &replay);
        assert!(elsewhere.ends_with(&format!("at revision {}, but took effect at {newest}", newest - 1)));
        let nowhere = message(&ack(3, newest), &replay);
        assert!(nowhere.ends_with(&format!("at revision {newest}, but is not in that entry")), "{nowhere}");
    }

    #[test]
    fn state_that_a_process_opens_with_counts_as_applied() {
        let (mut cluster, mut replay) = cluster();
        let seen = cluster.state.revision.0;
        cluster.create("c", 7);
        let told = list(&cluster, seen + 1, 0);
        assert_eq!(check(&told, &replay).unwrap_err().property, "durability");
        replay.opened(&cluster);
        assert_eq!(check(&told, &replay), Ok(false), "it is compared when another node applies it");
        assert_eq!(check(&list(&cluster, seen + 2, 0), &replay).unwrap_err().property, "durability");
        cluster.feed(&mut replay).expect("holds");
        assert_eq!(check(&told, &replay), Ok(true));
    }

    #[test]
    fn unseen_revisions_are_not_compared() {
        let mut cluster = Cluster::new();
        let mut replay = Replay::default();
        cluster.feed(&mut replay).expect("holds");
        cluster.create("a", 1);
        cluster.create("b", 2);
        let newest = cluster.state.revision;
        replay.applied(&cluster, newest, None, cluster.state.hash()).expect("holds");
        assert_eq!(
            check(&list(&cluster, newest.0 - 1, 0), &replay),
            Ok(false),
            "a state between two snapshots"
        );
        assert_eq!(check(&ack(7, newest.0), &replay), Ok(false), "the entry that led to it was not seen");
        assert_eq!(check(&list(&cluster, newest.0, 0), &replay), Ok(true));
        let mut unknown = list(&cluster, newest.0 + 9, 0);
        unknown.outcome = Outcome::Unknown;
        assert_eq!(check(&unknown, &replay), Ok(false));
    }
}
