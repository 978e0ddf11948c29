//! Replay: a node that resumes from a checkpoint and gets the recorded inputs has the recorded effects.

use std::fmt::{self, Write as _};

use blixard_node::Node;
use blixard_node::effects::Effects;
use blixard_node::input::Input;
use blixard_node::record::{Digest, Digester, EffectKind};
use blixard_node::time::Now;
use blixard_runtime::run_turn;
use bytes::Bytes;

/// The longest description of an effect, in bytes.
const TEXT_LEN_MAX: usize = 600;

/// A node that repeats recorded turns.
#[derive(Debug)]
pub(crate) struct Replayer {
    pub(crate) node: Node,
    /// Those of the newest turn.
    pub(crate) effects: Effects,
    digester: Digester,
}

impl Replayer {
    pub(crate) fn new(node: Node) -> Self {
        Self { node, effects: Effects::default(), digester: Digester::default() }
    }

    /// Repeats a turn, and returns the digests of its effects.
    pub(crate) fn turn(&mut self, now: Now, inputs: Vec<Input>, confidential: Vec<Bytes>) -> Vec<Digest> {
        self.run(now, inputs, confidential);
        self.digester.digests(&self.effects)
    }

    pub(super) fn run(&mut self, now: Now, inputs: Vec<Input>, confidential: Vec<Bytes>) {
        self.effects = Effects::default();
        self.node.replay_with(confidential);
        run_turn(&mut self.node, now, inputs, &mut self.effects);
    }

    /// The effects of the newest turn, in words.
    pub(crate) fn described(&mut self) -> Vec<(Digest, String)> {
        let mut all = Vec::new();
        self.digester.visit(&self.effects, |digest, effect| {
            let mut text = Limited(format!("{} ", noun(digest.kind)));
            let end = if write!(text, "{effect:?}").is_ok() { "" } else { " …" };
            all.push((digest, text.0 + end));
        });
        all
    }

    /// The first difference between the newest turn and its record, in words.
    pub(crate) fn difference(&mut self, recorded: &[Digest]) -> String {
        let replayed = self.described();
        let same = replayed.iter().zip(recorded).take_while(|((digest, _), other)| digest == *other).count();
        match (replayed.get(same), recorded.get(same)) {
            (Some((digest, text)), other) if other.is_none() || !recorded.contains(digest) => {
                format!("the record does not have this effect of the replay: {text}")
            }
            (_, other) => {
                let noun = other.map_or("effect", |digest| noun(digest.kind));
                format!("the replay does not have effect {} of the record ({noun})", same + 1)
            }
        }
    }
}

fn noun(kind: EffectKind) -> &'static str {
    match kind {
        EffectKind::Write => "write",
        EffectKind::EarlySend | EffectKind::Send | EffectKind::Answer => "message",
        EffectKind::Reply => "reply",
        EffectKind::Order => "order",
        EffectKind::Directory => "directory",
        EffectKind::Event => "event",
    }
}

/// A text that takes no more at its limit. An effect may contain a whole snapshot.
struct Limited(String);

impl fmt::Write for Limited {
    fn write_str(&mut self, text: &str) -> fmt::Result {
        let fits = text.floor_char_boundary(TEXT_LEN_MAX.saturating_sub(self.0.len()));
        self.0.push_str(&text[..fits]);
        if fits == text.len() { Ok(()) } else { Err(fmt::Error) }
    }
}
