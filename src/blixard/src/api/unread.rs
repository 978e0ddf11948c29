//! The answers that clients have not received yet. A client that does not read one in time loses its connection.
//!
//! A single task watches all of them, because a task for each answer would slow every call.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use tokio::time::{Instant, sleep_until};

use super::budget::ANSWER_MAX;
use crate::net::Origin;

#[derive(Clone, Debug, Default)]
pub(super) struct UnreadAnswers(Arc<Mutex<Answers>>);

#[derive(Debug, Default)]
struct Answers {
    /// The deadline and the connection of each answer, by its number. So the oldest one is first.
    open: BTreeMap<u64, (Instant, Origin)>,
    count: u64,
    is_watched: bool,
}

/// An answer. It counts as received when this is dropped.
#[derive(Debug)]
pub(super) struct Unread(UnreadAnswers, u64);

impl Drop for Unread {
    fn drop(&mut self) {
        self.0.lock().open.remove(&self.1);
    }
}

impl UnreadAnswers {
    pub(super) fn add(&self, origin: Origin) -> Unread {
        let mut answers = self.lock();
        answers.count += 1;
        let number = answers.count;
        answers.open.insert(number, (Instant::now() + ANSWER_MAX, origin));
        if !std::mem::replace(&mut answers.is_watched, true) {
            tokio::spawn(self.clone().watch());
        }
        Unread(self.clone(), number)
    }

    async fn watch(self) {
        // Otherwise, a single client would find the list empty with each call, and start a new task.
        sleep_until(Instant::now() + ANSWER_MAX / 2).await;
        while let Some(deadline) = self.close_late_connections() {
            sleep_until(deadline).await;
        }
    }

    /// Returns the next deadline.
    fn close_late_connections(&self) -> Option<Instant> {
        let mut answers = self.lock();
        while let Some(oldest) = answers.open.first_entry() {
            if oldest.get().0 > Instant::now() {
                return Some(oldest.get().0);
            }
            let (_, origin) = oldest.remove();
            tracing::info!(caller = ?origin.caller(), "closed a connection: an answer was not read");
            origin.hang_up();
        }
        answers.is_watched = false;
        None
    }

    fn lock(&self) -> MutexGuard<'_, Answers> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}
