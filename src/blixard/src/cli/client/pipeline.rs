//! Many requests at a time, over one connection.

use std::cell::RefCell;
use std::future::poll_fn;
use std::task::Poll;

use super::{Client, KnownMembers};
use crate::cli::error::{CliError, Exit};

/// The number of open requests. The leader writes them to its disk together.
const OPEN_MAX: usize = 32;

impl Client {
    /// Does `work` for many items at a time. The results are in the order of the items.
    ///
    /// If the cluster does not answer in time, the remaining items fail with the same error.
    pub(in crate::cli) async fn each<T, R>(
        &mut self,
        items: Vec<T>,
        work: impl AsyncFn(&mut Self, T) -> Result<R, CliError>,
    ) -> Vec<Result<R, CliError>> {
        let mut forks: Vec<Self> = (1..items.len().min(OPEN_MAX)).map(|_| self.fork()).collect();
        let (queue, results) = (RefCell::new(items.into_iter().enumerate()), RefCell::new(Vec::new()));
        let next = || queue.borrow_mut().next();
        let serve = async |client: &mut Self| {
            let mut outage = None;
            while let Some((place, item)) = next() {
                let result = match outage.clone() {
                    Some(error) => Err(error),
                    None => work(client, item).await,
                };
                match &result {
                    Err(error) if error.exit() == Exit::Unavailable => outage = Some(error.clone()),
                    _ => client.note_progress(),
                }
                results.borrow_mut().push((place, result));
            }
        };
        let mut open: Vec<_> =
            [self].into_iter().chain(&mut forks).map(|client| Box::pin(serve(client))).collect();
        poll_fn(|context| {
            open.retain_mut(|work| work.as_mut().poll(context).is_pending());
            if open.is_empty() { Poll::Ready(()) } else { Poll::Pending }
        })
        .await;
        let mut results = results.take();
        results.sort_by_key(|(place, _)| *place);
        results.into_iter().map(|(_, result)| result).collect()
    }

    /// A client with the same connection and its own session. A session remembers only a few answers.
    fn fork(&self) -> Self {
        Self {
            servers: self.servers.clone(),
            channel: self.channel.clone(),
            known: KnownMembers::load(),
            session: None,
            sequence: 0,
            output: self.output.quiet(),
            ..*self
        }
    }
}
