//! A single order of steps: the way to a start situation, a counterexample, or a replay.

use super::client::CALLS;
use super::model::{Model, Options, State};
use super::properties::Violation;
use super::starts::Phase;
use super::step::{Action, Step, StepText, kind};

const EXCHANGE_STEPS_MAX: usize = 1_000;

/// Steps from a start situation. The first violation ends them.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Order {
    pub steps: Vec<StepText>,
    pub violation: Option<Violation>,
}

impl Order {
    /// The argument for [`replay`].
    #[must_use]
    pub fn names(&self) -> String {
        self.steps.iter().map(|step| step.name.as_str()).collect::<Vec<_>>().join(",")
    }
}

/// Runs the steps with these names, which commas separate. The bounds in `options` do not apply.
///
/// # Errors
/// A sentence if a step is not possible.
pub fn replay(options: &Options, names: &str) -> Result<Order, String> {
    let mut run = Run::start(options)?;
    run.take_named(names)?;
    Ok(run.order)
}

/// An order with the state after it.
pub(super) struct Run {
    pub(super) model: Model,
    pub(super) state: State,
    pub(super) order: Order,
}

impl Run {
    pub(super) fn start(options: &Options) -> Result<Self, String> {
        let (mut model, state) = Model::new(options);
        let order = Order { steps: Vec::new(), violation: model.check(&state).err() };
        let mut run = Self { model, state, order };
        let reached = run.prepare(&Phase::All(options.start.phases));
        reached.map_err(|why| format!("cannot reach the start situation {}: {why}", options.start.name))?;
        run.order.steps.clear();
        Ok(run)
    }

    fn prepare(&mut self, phase: &Phase) -> Result<(), String> {
        match phase {
            Phase::All(phases) => phases.iter().try_for_each(|phase| self.prepare(phase)),
            Phase::Steps(names) => self.take_named(names),
            Phase::Exchange(nodes) => self.deliver(nodes, nodes),
            Phase::Deliver { from, to } => self.deliver(&[*from], &[*to]),
            Phase::KeepOnly(kinds) => {
                let mut lost = self.model.in_flight(&self.state);
                lost.retain(|number| !kinds.contains(&kind(&self.model.histories.message(*number).1)));
                self.model.lost.append(&mut lost);
                Ok(())
            }
        }
    }

    fn deliver(&mut self, senders: &[u8], receivers: &[u8]) -> Result<(), String> {
        for _ in 0..EXCHANGE_STEPS_MAX {
            let is_between = |step: &Step| {
                let Action::Deliver(number) = step.action else { return false };
                let from = self.model.histories.message(number).1.from;
                receivers.contains(&step.node) && senders.contains(&(from.0 as u8))
            };
            match self.model.possible_steps(&self.state).into_iter().find(is_between) {
                Some(step) if self.order.violation.is_none() => self.take(step),
                _ => return Ok(()),
            }
        }
        Err(format!("the nodes still send messages after {EXCHANGE_STEPS_MAX} steps"))
    }

    pub(super) fn take_named(&mut self, names: &str) -> Result<(), String> {
        for name in names.split_terminator(',') {
            if self.order.violation.is_some() {
                break;
            }
            let steps = self.model.possible_steps(&self.state);
            let known: Vec<_> = steps.iter().map(|step| self.text(*step).name).collect();
            let plain = name.strip_suffix("+crash").unwrap_or(name);
            let Some(at) = known.iter().position(|known| known == plain) else {
                return Err(format!("step {name:?} is not possible. Use one of: {}", known.join(" ")));
            };
            self.take(Step { is_interrupted: plain != name, ..steps[at] });
        }
        Ok(())
    }

    pub(super) fn take(&mut self, step: Step) {
        self.order.steps.push(self.text(step));
        self.state = self.model.after(&self.state, step);
        self.order.violation = self.model.check(&self.state).err();
    }

    fn text(&self, step: Step) -> StepText {
        let (mut name, mut sentence) = self.words(step.action);
        let own = self.model.possible_steps(&self.state).into_iter().filter(|other| other.node == step.node);
        let earlier = own.take_while(|other| other.action != step.action);
        let older = earlier.filter(|other| self.words(other.action).0 == name).count();
        if older > 0 {
            name += &format!(".{}", older + 1);
            sentence += &format!(", ahead of {older} older");
        }
        if step.is_interrupted {
            name += "+crash";
            sentence += ", crashes before its write is durable, and restarts";
        }
        StepText { name: format!("{}:{name}", step.node), sentence: format!("node {} {sentence}", step.node) }
    }

    fn words(&self, action: Action) -> (String, String) {
        match action {
            Action::Deliver(number) => {
                let message = &self.model.histories.message(number).1;
                let (kind, from) = (kind(message), message.from.0);
                (format!("{kind}-from-{from}"), format!("receives {kind} from node {from}"))
            }
            Action::Request(call) => {
                let name = CALLS[usize::from(call)].name;
                (name.into(), format!("receives {name} from the client"))
            }
            Action::Timeout => ("timeout".into(), "reaches its next Raft timeout".into()),
            Action::Crash => ("crash".into(), "crashes and restarts".into()),
        }
    }
}
