//! `blixard-sim exhaust`: all orders of a few steps on two or three nodes.

use blixard_sim::exhaustive::{Options, Order, Report, Start, replay, search};
use blixard_sim::output::exit;
use clap::builder::PossibleValuesParser;
use clap::{Args, value_parser};
use serde_json::json;

use super::print;

#[derive(Debug, Args)]
pub(crate) struct ExhaustArgs {
    /// The start situation [default: each of them]
    #[arg(long, value_name = "NAME")]
    #[arg(value_parser = PossibleValuesParser::new(Start::ALL.iter().map(|start| start.name)))]
    start: Option<String>,
    /// The number of nodes that run. With 2, the third voter is down.
    #[arg(long, value_name = "2|3", default_value_t = 3, value_parser = value_parser!(u8).range(2..=3))]
    nodes: u8,
    /// The most steps in an order.
    #[arg(long, value_name = "N", default_value_t = 5)]
    depth: usize,
    /// The most crashes in an order.
    #[arg(long, value_name = "N", default_value_t = 1)]
    crashes: u8,
    /// Checks equivalent orders, too.
    #[arg(long)]
    no_reduction: bool,
    /// Uses faulty disks that lose all writes in a crash, to show a violation.
    #[arg(long)]
    forgetful_disks: bool,
    /// Runs only these steps, as a search has printed them.
    #[arg(long, value_name = "STEPS", requires = "start")]
    #[arg(conflicts_with_all = ["nodes", "depth", "crashes", "no_reduction"])]
    replay: Option<String>,
    /// Prints a line of JSON for each start situation.
    #[arg(long)]
    json: bool,
}

/// Searches from each chosen start situation. Returns the exit code.
pub(crate) fn exhaust(args: &ExhaustArgs) -> Result<u8, String> {
    let ExhaustArgs { nodes, depth, crashes, forgetful_disks, .. } = *args;
    let mut code = exit::HELD;
    for start in Start::ALL.iter().filter(|start| args.start.as_ref().is_none_or(|name| name == start.name)) {
        let options =
            Options { start, nodes, depth, crashes, reduction: !args.no_reduction, forgetful_disks };
        let report = match &args.replay {
            Some(names) => Report { counterexample: replay(&options, names)?, ..Report::default() },
            None => search(&options)?,
        };
        let mut outcome = "held";
        if let Some(violation) = &report.counterexample.violation {
            (outcome, code) = (violation.property, exit::SAFETY);
        } else if report.complete_depth.is_some_and(|complete| complete < depth) {
            print::tell(format_args!("depth {depth} has too many states. Use a lower --depth."));
            (outcome, code) = ("inconclusive", if code == exit::HELD { exit::INCONCLUSIVE } else { code });
        }
        let show = if args.json { print_json } else { print_text };
        show(&options, outcome, &report);
    }
    Ok(code)
}

fn print_text(options: &Options, outcome: &str, report: &Report) {
    let (Options { start, nodes, crashes, .. }, order) = (options, &report.counterexample);
    print::line(format_args!("start        {}\noutcome      {outcome}", start.name));
    if let Some(depth) = report.complete_depth {
        print::line(format_args!(
            "complete     up to depth {depth} (nodes: {nodes}, crashes: at most {crashes})"
        ));
        print::line(format_args!("states       {}\norders       {}", report.states, report.orders));
    }
    for (number, step) in (1..).zip(&order.steps) {
        print::line(format_args!("step {number:<7} {}", step.sentence));
    }
    if let Some(violation) = &order.violation {
        print::line(format_args!("violation    {}", violation.message));
        print::line(format_args!("reproduce    {}", reproduce(options, order)));
    }
    print::line("");
}

fn print_json(options: &Options, outcome: &str, report: &Report) {
    let order = &report.counterexample;
    print::line(json!({
        "start": options.start.name,
        "nodes": options.nodes,
        "crashes": options.crashes,
        "outcome": outcome,
        "complete_depth": report.complete_depth,
        "states": report.states,
        "orders": report.orders,
        "steps": order.steps.iter().map(|step| &step.sentence).collect::<Vec<_>>(),
        "violation": order.violation.as_ref().map(|violation| &violation.message),
        "reproduce": order.violation.is_some().then(|| reproduce(options, order)),
    }));
}

fn reproduce(options: &Options, order: &Order) -> String {
    let disks = if options.forgetful_disks { " --forgetful-disks" } else { "" };
    format!("cargo sim exhaust --start {}{disks} --replay={}", options.start.name, order.names())
}
