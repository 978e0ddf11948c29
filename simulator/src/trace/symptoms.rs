//! Finds the symptoms of an incident in a trace.

use std::collections::BTreeMap;
use std::fmt;

use blixard_node::time::Time;

use super::violation::{Subjects, Violation};
use super::wording::list;
use super::{Entry, Kind, Sink};
use crate::scenario::Symptom;

/// The property of a run that shows all symptoms that its scenario names.
pub const PROPERTY: &str = "symptoms";

/// A sink that notes the symptoms in the safety phase, and passes all lines on.
pub struct Symptoms<'a, 's> {
    next: Option<&'a mut (dyn Sink + 's)>,
    is_watching: bool,
    /// The time at which each one showed first.
    seen: BTreeMap<Symptom, u64>,
}

impl fmt::Debug for Symptoms<'_, '_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.seen.fmt(f)
    }
}

impl<'a, 's> Symptoms<'a, 's> {
    #[must_use]
    pub fn before(next: Option<&'a mut (dyn Sink + 's)>) -> Self {
        Self { next, is_watching: false, seen: BTreeMap::new() }
    }

    #[must_use]
    pub fn seen(&self) -> Vec<Symptom> {
        self.seen.keys().copied().collect()
    }

    /// The violation of [`PROPERTY`], if all of `wanted` have shown.
    #[must_use]
    pub fn as_violation(&self, wanted: &[Symptom]) -> Option<Violation> {
        let at = wanted.iter().try_fold(0, |last, symptom| Some(last.max(*self.seen.get(symptom)?)))?;
        let message = format!("the run shows {}", list(wanted.iter().map(ToString::to_string)));
        Some(Violation { property: PROPERTY, message, at: Time(at), subjects: Subjects::default() })
    }
}

impl Sink for Symptoms<'_, '_> {
    fn entry(&mut self, entry: &Entry) {
        if entry.kind == Kind::Phase {
            self.is_watching = entry.is("what", "safety");
        }
        if let Some(symptom) = symptom(entry).filter(|_| self.is_watching) {
            self.seen.entry(symptom).or_insert(entry.at);
        }
        self.next.iter_mut().for_each(|next| next.entry(entry));
    }
}

fn symptom(entry: &Entry) -> Option<Symptom> {
    Some(match entry.kind {
        Kind::Leads => Symptom::Election,
        // A replay also writes this line when a record begins within the life of a process.
        Kind::Started if entry.get("life") > Some(0) => Symptom::Restart,
        Kind::Decided if entry.is("what", "mark-host-lost") => Symptom::HostLost,
        Kind::Decided if entry.is("what", "assign") => Symptom::VmAssigned,
        Kind::Told if entry.is("what", "lease-expired") => Symptom::LeaseEnded,
        Kind::Told if entry.is("what", "disk-space") && entry.get("detail") == Some(1) => Symptom::LowOnSpace,
        Kind::WriteFailed => Symptom::WriteFailed,
        _ => return None,
    })
}
