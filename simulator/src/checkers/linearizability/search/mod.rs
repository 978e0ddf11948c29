//! The search over configurations, alternating between the shallowest and the deepest.

mod chains;
mod schedule;
mod sets;

use std::collections::BTreeMap;

use super::{Illegal, Limits, Mark, Model, Timed, Verdict};
use chains::Placed;
use schedule::Event;
pub(super) use schedule::Schedule;
use sets::{Entered, Slots, Used};

/// A partial order of the history.
#[derive(Clone)]
struct Configuration<S, const N: usize> {
    /// Answered operations that have taken effect and not returned yet.
    placed: Slots<N>,
    /// Unanswered operations that have taken effect.
    used: Used,
    state: S,
}

/// The next choices for a configuration.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Stage {
    /// The open operations that fit now.
    Direct,
    /// The operations that fit only after unanswered ones have taken effect.
    Chained,
}

/// The configurations that wait at one event, those with the fewest unanswered operations used up first.
type Waiting<S, const N: usize> = BTreeMap<(u64, Stage), Vec<Configuration<S, N>>>;

/// The number of configurations taken from one end before the search turns to the other.
const TURN: usize = 256;
/// The limit of the time: so many comparisons for each configuration that may be remembered.
const COMPARISONS_MAX: usize = 256;

struct Search<'a, M: Model, const N: usize> {
    model: &'a M,
    history: &'a [Timed<M::Op>],
    schedule: &'a Schedule,
    limits: Limits,
    /// The next event.
    event: usize,
    /// The current configuration.
    placed: Slots<N>,
    used: Used,
    state: M::State,
    /// The open answered operations, by their returns.
    open: Vec<u32>,
    /// The number of unanswered operations of each kind that have been called.
    offered: Vec<u32>,
    /// The sum of these numbers.
    called: u64,
    /// An unanswered operation of each kind.
    unanswered: Vec<&'a M::Op>,
    /// For each event: the least mark of an operation called there or later that returns before the horizon,
    /// and its return.
    ceilings: Vec<Option<(Mark, u32)>>,
    /// Events after this one are ignored.
    horizon: usize,
    /// The waiting configurations, by the return that each cannot pass.
    waiting: BTreeMap<usize, Waiting<M::State, N>>,
    entered: Entered<(u32, Slots<N>, M::State)>,
    /// The number of configurations entered.
    configurations: usize,
    /// The last return that was reached, and states in which it was not passed.
    deepest: (usize, Vec<M::State>),
    /// Whether marks have ruled out a configuration.
    foreseen: bool,
}

/// A return that no configuration passes.
struct DeadEnd {
    event: usize,
    illegal: Illegal,
    /// Whether later answers have ruled out a configuration.
    foreseen: bool,
    /// The return of the later answer that may be the real cause.
    suspect: usize,
}

/// For each event, the least mark of an operation called there or later that returns before the horizon.
fn ceilings<M: Model>(
    model: &M,
    history: &[Timed<M::Op>],
    schedule: &Schedule,
    horizon: usize,
) -> Vec<Option<(Mark, u32)>> {
    let mut least: Option<(Mark, u32)> = None;
    let mut ceilings = vec![None; horizon];
    for (at, event) in schedule.events[..horizon].iter().enumerate().rev() {
        if let Event::Call(op) = *event {
            let end = schedule.end[op as usize];
            let mark = model.mark(&history[op as usize].op).filter(|_| (end as usize) + 1 < horizon);
            least = mark.map(|mark| (mark, end)).into_iter().chain(least).min();
        }
        ceilings[at] = least;
    }
    ceilings
}

/// The search needs more memory or time than its limit.
struct OutOfBounds;

/// Marks of later answers rule out most configurations, but they would report a dead end before the return of
/// the operation that is wrong. So they count only up to a horizon, and the first horizon without a solution
/// is searched for.
pub(super) fn run<M: Model, const N: usize>(
    model: &M,
    history: &[Timed<M::Op>],
    schedule: &Schedule,
    limits: Limits,
) -> Verdict {
    let up_to = |horizon| Search::<M, N>::new(model, history, schedule, limits, horizon).run();
    first_illegal(schedule.events.len(), up_to).unwrap_or_else(|OutOfBounds| {
        let max = limits.configurations_max;
        Verdict::Undecided {
            reason: format!("the search needs more than the memory or time for {max} configurations"),
        }
    })
}

/// The dead end at the first horizon that has one.
fn first_illegal(
    events: usize,
    up_to: impl Fn(usize) -> Result<Option<DeadEnd>, OutOfBounds>,
) -> Result<Verdict, OutOfBounds> {
    let Some(mut found) = up_to(events)? else { return Ok(Verdict::Linearizable) };
    if !found.foreseen {
        return Ok(Verdict::Illegal(found.illegal));
    }
    // The horizon lies between `least` and `most`.
    let (mut least, mut most) = (found.event + 1, events);
    let mut horizon = least;
    while least < most {
        match up_to(horizon)? {
            Some(earlier) => {
                most = horizon;
                least = least.max(earlier.event + 1);
                found = earlier;
            }
            None => least = horizon + 1,
        }
        let guess = found.suspect + 1;
        horizon = if (least..most).contains(&guess) { guess } else { least.midpoint(most) };
    }
    Ok(Verdict::Illegal(found.illegal))
}

impl<'a, M: Model, const N: usize> Search<'a, M, N> {
    fn new(
        model: &'a M,
        history: &'a [Timed<M::Op>],
        schedule: &'a Schedule,
        limits: Limits,
        horizon: usize,
    ) -> Self {
        let kinds = &schedule.unanswered;
        Self {
            model,
            history,
            schedule,
            limits,
            event: 0,
            placed: Slots::EMPTY,
            used: Used::none(),
            state: model.initial(),
            open: Vec::with_capacity(schedule.slots()),
            offered: vec![0; kinds.len()],
            called: 0,
            unanswered: kinds.iter().map(|alike| &history[alike[0] as usize].op).collect(),
            ceilings: ceilings(model, history, schedule, horizon),
            horizon,
            waiting: BTreeMap::new(),
            entered: Entered::new(),
            configurations: 0,
            deepest: (0, Vec::new()),
            foreseen: false,
        }
    }

    /// The dead end, or None when some configuration reaches the horizon.
    fn run(mut self) -> Result<Option<DeadEnd>, OutOfBounds> {
        let start = Configuration { placed: self.placed, used: self.used.clone(), state: self.state.clone() };
        if self.put(start)? {
            return Ok(None);
        }
        for turn in 0.. {
            let deepest = (turn / TURN).is_multiple_of(2);
            let Some((event, stage, configuration)) = self.take(deepest) else { break };
            let due = self.move_to(event);
            Configuration { placed: self.placed, used: self.used, state: self.state } = configuration;
            let done = match stage {
                Stage::Direct => self.go_on(due)?,
                Stage::Chained => self.go_on_after_chains(due)?,
            };
            if done {
                return Ok(None);
            }
        }
        Ok(Some(self.dead_end()))
    }

    /// The next configuration. The deepest ones lead quickly to the end if there is a solution. The
    /// shallowest ones, cheapest first, are never made superfluous by a later one, which matters when
    /// everything must be tried. Taking turns costs at most twice the better way.
    fn take(&mut self, deepest: bool) -> Option<(usize, Stage, Configuration<M::State, N>)> {
        loop {
            let mut waiting = if deepest { self.waiting.last_entry() } else { self.waiting.first_entry() }?;
            let event = *waiting.key();
            let Some(mut least) = waiting.get_mut().first_entry() else {
                waiting.remove();
                continue;
            };
            let stage = least.key().1;
            let Some(configuration) = least.get_mut().pop() else {
                least.remove();
                continue;
            };
            let Configuration { placed, used, state } = &configuration;
            if self.entered.is_least(&(event as u32, *placed, state.clone()), used) {
                return Some((event, stage, configuration));
            }
        }
    }

    /// Lets a configuration wait at the return that it cannot pass, unless an equal one was there with no
    /// more used up. The result says whether it has reached the horizon.
    fn put(&mut self, mut configuration: Configuration<M::State, N>) -> Result<bool, OutOfBounds> {
        let mut event = self.event;
        loop {
            if event == self.horizon {
                return Ok(true);
            }
            if let Event::Return(op) = self.schedule.events[event] {
                let slot = self.schedule.slot(op);
                if !configuration.placed.has(slot) {
                    break;
                }
                configuration.placed.remove(slot);
            }
            event += 1;
        }
        let place = (event as u32, configuration.placed, configuration.state.clone());
        if self.entered.enter(place, &configuration.used) {
            self.configurations += 1;
            self.wait(event, Stage::Direct, configuration);
        }
        self.check_cost().map(|()| false)
    }

    fn check_cost(&self) -> Result<(), OutOfBounds> {
        let cost = self.configurations.max(self.entered.comparisons / COMPARISONS_MAX);
        if cost > self.limits.configurations_max { Err(OutOfBounds) } else { Ok(()) }
    }

    fn wait(&mut self, event: usize, stage: Stage, configuration: Configuration<M::State, N>) {
        let key = (configuration.used.total(), stage);
        self.waiting.entry(event).or_default().entry(key).or_default().push(configuration);
    }

    /// Moves to a return, forwards or back. The result is the operation that returns.
    fn move_to(&mut self, event: usize) -> u32 {
        while self.event < event {
            match self.schedule.events[self.event] {
                Event::Call(op) => self.begin(op),
                Event::Return(op) => self.end(op),
                Event::Offer(kind) => {
                    self.offered[kind as usize] += 1;
                    self.called += 1;
                }
            }
            self.event += 1;
        }
        while self.event > event {
            self.event -= 1;
            match self.schedule.events[self.event] {
                Event::Call(op) => self.end(op),
                Event::Return(op) => self.begin(op),
                Event::Offer(kind) => {
                    self.offered[kind as usize] -= 1;
                    self.called -= 1;
                }
            }
        }
        let Event::Return(due) = self.schedule.events[event] else {
            unreachable!("configurations wait at returns")
        };
        due
    }

    fn begin(&mut self, op: u32) {
        let end = &self.schedule.end;
        let at = self.open.partition_point(|other| end[*other as usize] < end[op as usize]);
        self.open.insert(at, op);
    }

    fn end(&mut self, op: u32) {
        self.open.retain(|other| *other != op);
    }

    /// Places each operation that fits now, so that the one that is due can return. The result says whether
    /// that reaches the horizon.
    fn go_on(&mut self, due: u32) -> Result<bool, OutOfBounds> {
        let before = self.placed;
        if self.place_looks(due) {
            return self.put(Configuration {
                placed: self.placed,
                used: self.used.clone(),
                state: self.state.clone(),
            });
        }
        // The operation that is due comes last, and is taken first.
        for candidate in (0..self.open.len()).rev() {
            let op = self.open[candidate];
            if !self.may_place(candidate) {
                continue;
            }
            if let Some(state) = self.model.step(&self.state, &self.history[op as usize].op)
                && self.place(Placed { op, used: self.used.clone(), state })?
            {
                return Ok(true);
            }
        }
        let again = Configuration { placed: before, used: self.used.clone(), state: self.state.clone() };
        self.wait(self.event, Stage::Chained, again);
        Ok(false)
    }

    fn go_on_after_chains(&mut self, due: u32) -> Result<bool, OutOfBounds> {
        self.place_looks(due);
        self.note_stop();
        for choice in self.after_chains()?.into_iter().rev() {
            if self.place(choice)? {
                return Ok(true);
            }
        }
        Ok(false)
    }

    /// The configuration after a choice. The result says whether it reaches the horizon.
    fn place(&mut self, choice: Placed<M::State>) -> Result<bool, OutOfBounds> {
        let mut placed = self.placed;
        placed.add(self.schedule.slot(choice.op));
        if self.is_too_far(&choice.state, &placed) {
            self.foreseen = true;
            return Ok(false);
        }
        self.put(Configuration { placed, used: choice.used, state: choice.state })
    }

    /// Whether `state` is past the mark of an operation that takes effect after `placed`.
    fn is_too_far(&self, state: &M::State, placed: &Slots<N>) -> bool {
        let returns = |op: &u32| (self.schedule.end[*op as usize] as usize) + 1 < self.horizon;
        let left = |op: &&u32| !placed.has(self.schedule.slot(**op)) && returns(op);
        let marks =
            self.open.iter().filter(left).filter_map(|op| self.model.mark(&self.history[*op as usize].op));
        marks
            .chain(self.ceilings[self.event].map(|ceiling| ceiling.0))
            .any(|mark| self.model.is_past(state, mark))
    }

    /// Places every open read that fits now: no order is better that delays it. The result says whether `due`
    /// is one of them. Writes that change nothing here are not placed: later they may have an effect.
    fn place_looks(&mut self, due: u32) -> bool {
        for op in &self.open {
            let slot = self.schedule.slot(*op);
            let timed = &self.history[*op as usize];
            if self.placed.has(slot) || !self.model.only_looks(&timed.op) {
                continue;
            }
            if self.model.step(&self.state, &timed.op).is_some_and(|next| next == self.state) {
                self.placed.add(slot);
            }
        }
        self.placed.has(self.schedule.slot(due))
    }

    /// Of equal operations, the one that ends first is placed first.
    fn may_place(&self, candidate: usize) -> bool {
        let op = self.open[candidate];
        let kind = self.schedule.kind[op as usize];
        let waits = |other: &u32| {
            self.schedule.kind[*other as usize] == kind && !self.placed.has(self.schedule.slot(*other))
        };
        !self.placed.has(self.schedule.slot(op)) && !self.open[..candidate].iter().any(waits)
    }

    /// Records that nothing fits now.
    fn note_stop(&mut self) {
        let (event, states) = &mut self.deepest;
        if *event < self.event {
            states.clear();
            *event = self.event;
        }
        if *event == self.event && states.len() < Illegal::STATES_MAX && !states.contains(&self.state) {
            states.push(self.state.clone());
        }
    }

    fn dead_end(mut self) -> DeadEnd {
        let event = self.deepest.0;
        let due = self.move_to(event);
        let before = &self.schedule.events[..event];
        let illegal = Illegal {
            operation: due as usize,
            passed: before.iter().filter(|event| matches!(event, Event::Return(_))).count(),
            open: self.open_but(due),
            states: self.deepest.1.iter().map(|state| self.model.describe(state)).collect(),
        };
        let suspect = self.ceilings[event].map_or(event, |ceiling| ceiling.1 as usize);
        DeadEnd { event, illegal, foreseen: self.foreseen, suspect }
    }

    /// The other open operations, those without an answer last.
    fn open_but(&self, due: u32) -> Vec<usize> {
        let returning = self.open.iter().filter(|op| **op != due);
        let kinds = self.schedule.unanswered.iter().zip(&self.offered);
        let mut endless: Vec<&u32> = kinds.flat_map(|(alike, offered)| &alike[..*offered as usize]).collect();
        endless.sort_unstable_by_key(|op| (self.history[**op as usize].invoked, **op));
        returning.chain(endless).map(|op| *op as usize).collect()
    }
}
