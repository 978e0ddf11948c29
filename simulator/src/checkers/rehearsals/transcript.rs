//! The transcript of a rehearsal: its steps, and the inputs and effects of each turn.
//!
//! A search keeps no transcripts, because formatting takes much longer than rehearsing.

use std::cell::RefCell;
use std::fmt::{Arguments, Debug, Write as _};

use blixard_node::Node;
use blixard_node::effects::Effects;
use blixard_node::input::Input;
use blixard_node::time::Now;

/// Longer lines are cut. Specs and snapshots may have megabytes.
const LINE_BYTES_MAX: usize = 4_000;

thread_local! {
    /// The transcript, while this thread keeps one.
    static TEXT: RefCell<Option<String>> = const { RefCell::new(None) };
}

/// The transcript of `rehearse`, which must not panic.
pub(crate) fn of(rehearse: impl FnOnce()) -> String {
    TEXT.set(Some(String::new()));
    rehearse();
    TEXT.take().unwrap_or_default()
}

/// Adds a line, if a transcript is kept.
pub(crate) fn note(line: Arguments<'_>) {
    TEXT.with_borrow_mut(|text| {
        let Some(text) = text else { return };
        let line = line.to_string();
        let end = line.floor_char_boundary(LINE_BYTES_MAX);
        let _ = writeln!(text, "{}{}", &line[..end], if end < line.len() { " ..." } else { "" });
    });
}

fn note_all<T: Debug>(label: &str, items: impl IntoIterator<Item = T>) {
    items.into_iter().for_each(|item| note(format_args!("  {label:<8}{item:?}")));
}

/// Runs a turn, and adds it to the transcript.
pub(super) fn run_turn(
    node: &mut Node,
    now: Now,
    inputs: impl IntoIterator<Item = Input>,
    out: &mut Effects,
) {
    if TEXT.with_borrow(Option::is_none) {
        return blixard_runtime::run_turn(node, now, inputs, out);
    }
    note(format_args!("node {} at {} ms", node.id().0, now.boot.0 / 1_000_000));
    blixard_runtime::run_turn(node, now, inputs.into_iter().inspect(|input| note_all("gets", [input])), out);
    note_all("writes", Some(&out.writes).filter(|writes| !writes.is_empty()));
    note_all("sends", out.early_sends.iter().chain(&out.sends));
    note_all("answers", &out.answers);
    note_all("replies", &out.replies);
    note_all("orders", &out.hypervisor);
    note_all("lists", &out.directory);
    note_all("logs", &out.events);
}
