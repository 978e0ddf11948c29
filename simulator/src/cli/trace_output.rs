//! Flags that write the trace or a report of a run.

use std::path::{Path, PathBuf};

use blixard_sim::engine::SystemUnderTest;
use blixard_sim::engine::report::Report;
use blixard_sim::explain;
use blixard_sim::report;
use blixard_sim::scenario::Scenario;
use blixard_sim::trace::file::{End, Header, Writer};
use blixard_sim::trace::{Entry, Sink};
use clap::Args;

use super::{files, print};

#[derive(Debug, Args)]
pub(crate) struct ListenArgs {
    /// Write the trace to this file, one line of JSON for each event; see docs/extend/traces.md.
    /// "-" prints the events as readable text instead.
    #[arg(long, value_name = "FILE")]
    trace: Option<PathBuf>,
    /// Write a report of the run to this file, a single HTML page; see docs/extend/explanations.md.
    #[arg(long, value_name = "FILE")]
    report: Option<PathBuf>,
}

/// The receiver of the trace. Writes it to a file or to stdout, and collects it for the report.
struct Listener {
    file: Option<Writer<std::io::BufWriter<std::fs::File>>>,
    /// The entries for the report.
    entries: Option<Vec<Entry>>,
    printed: bool,
}

impl Sink for Listener {
    fn entry(&mut self, entry: &Entry) {
        if self.printed {
            print::line(entry);
        }
        if let Some(file) = &mut self.file {
            file.entry(entry);
        }
        if let Some(entries) = &mut self.entries {
            entries.push(*entry);
        }
    }
}

impl ListenArgs {
    /// Options for a report to this file, and nothing else.
    pub(crate) fn picture(path: &Path) -> Self {
        Self { trace: None, report: Some(path.to_owned()) }
    }

    /// Whether stdout gets the trace.
    pub(crate) fn prints_trace(&self) -> bool {
        self.trace.as_deref() == Some(Path::new("-"))
    }

    pub(crate) fn is_wanted(&self) -> bool {
        self.trace.is_some() || self.report.is_some()
    }

    /// Runs the seed and writes the requested files.
    pub(crate) fn run(
        &self,
        system: &dyn SystemUnderTest,
        scenario: &Scenario,
        seed: u64,
        header: &Header,
    ) -> Result<Report, String> {
        let above = |entries: &[Entry], report: &Report| report::Header {
            description: scenario.description.clone(),
            reproduce: header.reproduce.clone(),
            explanation: explain::of(report, entries).map(lines).unwrap_or_default(),
        };
        self.run_with(header, |sink| system.run(scenario, seed, sink), above)
    }

    /// The same for any run. `above` gives the head of its report.
    pub(crate) fn run_with(
        &self,
        header: &Header,
        run: impl FnOnce(Option<&mut dyn Sink>) -> Report,
        above: impl FnOnce(&[Entry], &Report) -> report::Header,
    ) -> Result<Report, String> {
        if !self.is_wanted() {
            return Ok(run(None));
        }
        let path = self.trace.as_ref().filter(|_| !self.prints_trace());
        let file =
            path.map(|path| Writer::new(files::create(path)?, header).map_err(files::cannot_write(path)));
        let mut listener = Listener {
            file: file.transpose()?,
            entries: self.report.is_some().then(Vec::new),
            printed: self.prints_trace(),
        };
        let report = run(Some(&mut listener));
        if let (Some(file), Some(path)) = (listener.file, path) {
            file.finish(&End::from(&report)).map_err(files::cannot_write(path))?;
        }
        if let (Some(path), Some(entries)) = (&self.report, listener.entries) {
            files::write(path, &report::html(&above(&entries, &report), &entries, &report))?;
        }
        Ok(report)
    }
}

/// The explanation in the report, each step with its event.
pub(crate) fn lines(explanation: explain::Explanation) -> Vec<report::ExplanationLine> {
    let line = |step: explain::Step| report::ExplanationLine { text: step.text, event: Some(step.entry) };
    explanation.steps.into_iter().map(line).collect()
}
