use std::fs;

use blixard_node::input::Input;
use blixard_node::notes::Note;
use blixard_node::record::{Frame, Origin};
use blixard_node::rng::Rng;
use blixard_node::time::Now;
use blixard_runtime::record::{Block, BlockKind, Segment};

use super::protocol::Request;
use super::*;
use crate::cluster::Blixard;
use crate::faulty_backend::FaultyBackend;
use crate::scenario::{FaultKind, Outcome, Scenario};

const OUTAGES: &str = "
    name = 'outages'
    cluster = { voters = 3, workers = 1 }
    run = { warmup = '5s', duration = '50s' }
    workload = { vms = 6, stop = 0, delete = 0, secrets = '100%' }
    fault = [
        { kind = 'crash', at = '10s', node = 1, lasts = '6s', point = 'now' },
        { kind = 'isolate', at = '25s', node = 4, lasts = '8s' },
        { kind = 'pause', at = '40s', node = 2, lasts = '5s' },
    ]";

fn recorded(system: Blixard, text: &str, seed: u64) -> (Report, Incident) {
    let (report, segments) = system.recorded(&Scenario::parse("test", text).unwrap(), seed);
    let mut incident = Incident::default();
    incident.cluster = segments[0].checkpoint.origin.identity.cluster;
    // The warm-up is over.
    incident.since = WallMs(segments[0].checkpoint.origin.at.wall.0 + 5_000);
    incident.segments = segments;
    (report, incident)
}

#[test]
fn replay_has_all_effects_and_finds_the_faults() {
    let (report, incident) = recorded(Blixard::default(), OUTAGES, 1);
    let replay = replay(&incident, None);
    assert_eq!((report.outcome, &replay.difference, &replay.report.violation), (Outcome::Held, &None, &None));
    assert!(
        replay.report.counts.turns.abs_diff(report.counts.turns) <= 4,
        "all but the turns that were writing"
    );
    let seconds = |span: blixard_node::time::Duration| (span.as_millis() + 500) / 1_000;
    let shape = |fault: &Fault| {
        (
            fault.kind,
            fault.node.or(fault.hosts.first().copied()),
            seconds(fault.at.unwrap()),
            seconds(fault.lasts.max),
        )
    };
    // The simulator cuts off one more host when the scenario is over.
    let found: Vec<_> = replay.faults.iter().map(shape).filter(|(_, _, at, _)| *at < 55).collect();
    assert_eq!(
        found,
        [
            (FaultKind::Crash, Some(1), 15, 6),
            (FaultKind::Partition, Some(4), 30, 8),
            (FaultKind::Pause, Some(2), 45, 5)
        ]
    );
    let stood_still = replay.notes.iter().filter_map(|noted| match noted.note {
        Note::StoodStill { lasted } => Some((noted.by.0, seconds(lasted))),
        _ => None,
    });
    assert_eq!(stood_still.collect::<Vec<_>>(), [(2, 5)]);
}

#[test]
fn incident_becomes_a_scenario_with_the_same_symptoms() {
    let replay = replay(&recorded(Blixard::default(), OUTAGES, 1).1, None);
    assert!(
        [Symptom::Election, Symptom::HostLost, Symptom::LeaseEnded]
            .iter()
            .all(|one| replay.symptoms.contains(one))
    );
    let Reproduction { scenario, report, .. } = reproduce(&replay, &Blixard::default());
    assert_eq!(
        report.and_then(|report| report.violation).map(|violation| violation.property),
        Some("symptoms")
    );
    assert_eq!(Scenario::parse("incident.toml", &scenario.to_toml()).unwrap().to_toml(), scenario.to_toml());
}

/// The same incident, in which a host has recorded other effects for one turn.
fn with_other_effects(incident: &Incident) -> (Incident, Origin) {
    let mut incident = incident.clone();
    let middle = incident.segments.len() / 3;
    let segment = incident.segments[middle..].iter_mut().find(|segment| segment.turns.len() > 10).unwrap();
    let (mut tape, mut is_changed) = (Vec::new(), false);
    for mut frame in segment.frames().map(Result::unwrap) {
        if let Frame::Ended { effects, .. } = &mut frame
            && let Some(first) = effects.first_mut().filter(|_| !is_changed)
        {
            (first.checksum, is_changed) = (first.checksum ^ 1, true);
        }
        frame.write(&mut tape);
    }
    segment.turns = vec![Block::new(BlockKind::Turns, &tape)];
    let origin = segment.checkpoint.origin;
    (incident, origin)
}

#[test]
fn first_difference_is_reported_and_the_rest_is_predicted() {
    let (_, incident) = recorded(Blixard::default(), OUTAGES, 1);
    let (changed, origin) = with_other_effects(&incident);
    let difference = replay(&changed, None).difference.unwrap();
    assert_eq!((difference.turn.node, difference.turn.process), (origin.identity.node.0, origin.process));
    assert!(difference.text.starts_with("the record does not have this effect"), "{difference:?}");

    let request = Request::new(Vec::new(), &replay(&incident, None));
    assert!(request.fork(&incident, None).unwrap().1.is_none());
    let theirs = request.fork(&changed, None).unwrap().1.unwrap();
    let ours = request.fork(&incident, Some(theirs.turn)).unwrap().1.unwrap();
    assert_eq!(
        (ours.turn, &ours.effects, &ours.prediction),
        (difference.turn, &theirs.effects, &theirs.prediction)
    );
    assert!(
        ours.prediction.vms.values().any(|vm| vm.from == Some(4) && !vm.hosts.contains_key(&4)),
        "{:?}",
        ours.prediction
    );
}

#[test]
fn violation_in_the_records_is_found() {
    let text = "
        name = 'disks that lie'
        cluster = { voters = 3, workers = 0 }
        run = { warmup = '5s', duration = '30s' }
        fault = [{ kind = 'crash-all', every = '3s..5s', lasts = '100ms..1s' }]";
    let mut found = (0..20).filter_map(|seed| {
        replay(&recorded(Blixard(Some(FaultyBackend::LyingSync)), text, seed).1, None).report.violation
    });
    assert!(found.any(|violation| violation.property != "panic"));
}

#[test]
fn forged_record_ends_its_replay() {
    let (_, incident) = recorded(Blixard::default(), OUTAGES, 1);
    let missing_after = |tape: &[u8]| {
        let mut forged = incident.clone();
        forged.segments.truncate(1);
        forged.segments[0].turns = vec![Block::new(BlockKind::Turns, tape)];
        replay(&forged, None).missing.join("; ")
    };
    let mut tape = Vec::new();
    Frame::write_began(&mut tape, Now { boot: Time(u64::MAX), wall: WallMs(0) }, [].iter());
    assert!(missing_after(&tape).contains("a turn has an impossible time"));
    tape.clear();
    let count = (256 << 20) / size_of::<Input>() + 1;
    Frame::write_began(&mut tape, Now::default(), std::iter::repeat_n(&Input::Wake, count));
    assert!(missing_after(&tape).contains("too many small items"));
}

#[test]
fn daemon_that_was_killed_just_before_the_export_has_crashed() {
    let (_, mut incident) = recorded(Blixard::default(), OUTAGES, 1);
    incident.until = Some(WallMs(incident.since.0 + 13_000));
    let faults = replay(&incident, None).faults;
    assert_eq!(
        faults.iter().map(|fault| (fault.kind, fault.node)).collect::<Vec<_>>(),
        [(FaultKind::Crash, Some(1))]
    );
}

/// Real records begin at any checkpoint, lack their last turns, or are missing.
fn with_losses(mut incident: Incident, rng: &mut Rng) -> Incident {
    let is_kept = |segment: &mut Segment| {
        if rng.ratio(1, 4) {
            segment.turns.truncate(rng.below(segment.turns.len() as u64 + 1) as usize);
        }
        !rng.ratio(1, 8)
    };
    incident.segments.retain_mut(is_kept);
    incident
}

/// `INCIDENT_SEEDS=1000` tries more seeds.
#[test]
fn records_of_correct_clusters_have_no_findings() {
    #[expect(clippy::disallowed_methods, reason = "it only chooses the seeds")]
    let seeds = std::env::var("INCIDENT_SEEDS").map_or(1, |seeds| seeds.parse().unwrap());
    let names = ["partition", "crash", "leases", "live-moves", "hypervisor", "churn", "clock", "rollouts"];
    for (name, seed) in (0..seeds).flat_map(|seed| names.map(|name| (name, seed))) {
        let path = format!("{}/../scenarios/{name}.toml", env!("CARGO_MANIFEST_DIR"));
        let mut scenario = Scenario::parse(name, &fs::read_to_string(path).unwrap()).unwrap();
        scenario.run.duration = scenario.run.duration.min(blixard_node::time::Duration::from_secs(30));
        let (_, whole) = recorded(Blixard::default(), &scenario.to_toml(), seed);
        for incident in [whole.clone(), with_losses(whole, &mut Rng::new(seed, 0))] {
            let replay = replay(&incident, None);
            assert_eq!((replay.difference, replay.report.violation), (None, None), "{name}, seed {seed}");
        }
    }
}
