//! The client side of sessions: numbers requests so that each is applied once.
//!
//! A replica or a client opens a session when it first writes, and another one when that has
//! expired. A sequence number identifies one command and is never reused. It is taken before the
//! command is sent, and if the caller is dropped in between, the number is skipped.

use crate::error::Error;
use crate::runtime::{self, lock};
use crate::types::{RequestId, SessionId};
use std::collections::BTreeSet;
use std::sync::{Arc, Mutex};
use std::time::Duration;
use tokio::sync::Notify;

/// The session of all writes of one replica, or of one client.
pub(crate) struct Session {
    /// The most requests in flight, and the widest span of their numbers: the window of outcomes
    /// that the state machine stores. A client cannot derive it from its id, which is an alias.
    window: u64,
    shared: Arc<SharedNumbers>,
    /// Held while a session is opened, so that only one is.
    opening: tokio::sync::Mutex<()>,
}

#[derive(Default)]
struct SharedNumbers {
    numbers: Mutex<Numbers>,
    /// Notified when the oldest request in flight, or the session, has ended.
    advanced: Notify,
}

#[derive(Default)]
struct Numbers {
    session: Option<SessionId>,
    /// The last sequence number that was taken.
    last: u64,
    /// The first sequence number of each request in flight.
    in_flight: BTreeSet<u64>,
}

/// The result of taking a number.
enum TicketResult {
    Taken(Ticket),
    /// A session must be opened first.
    NoSession,
    /// The window is full: the oldest request in flight must end first.
    WindowFull,
}

/// The number of a request in flight. Released when dropped.
pub(crate) struct Ticket {
    shared: Arc<SharedNumbers>,
    pub(crate) id: RequestId,
}

impl Drop for Ticket {
    fn drop(&mut self) {
        let mut numbers = lock(&self.shared.numbers);
        if numbers.session != Some(self.id.session) {
            return;
        }

        let was_oldest = numbers.in_flight.first() == Some(&self.id.sequence);
        numbers.in_flight.remove(&self.id.sequence);
        drop(numbers);

        // Only the end of the oldest request moves the window.
        if was_oldest {
            self.shared.advanced.notify_waiters();
        }
    }
}

impl Session {
    /// Returns a session that opens with its first request.
    pub(crate) fn new(window: u64) -> Self {
        Self { window, shared: Arc::default(), opening: tokio::sync::Mutex::default() }
    }

    /// Takes the next `count` numbers for a request: one, or for a client's transaction one for
    /// each operation. Calls `open` if there is no session.
    pub(crate) async fn ticket<F: Future<Output = Result<SessionId, Error>>>(
        &self,
        count: u64,
        timeout: Duration,
        open: impl Fn() -> F,
    ) -> Result<Ticket, Error> {
        let deadline = runtime::now() + timeout;
        loop {
            // Subscribe before the check, so that no notification is missed.
            let mut advanced = std::pin::pin!(self.shared.advanced.notified());
            advanced.as_mut().enable();

            match self.take(count) {
                TicketResult::Taken(ticket) => return Ok(ticket),
                TicketResult::NoSession => Box::pin(self.open_once(open())).await?,
                // A slow request must not fail those after it: they wait for it.
                TicketResult::WindowFull => {
                    let waited = tokio::time::timeout_at(deadline, advanced).await;
                    waited.map_err(|_| Error::queue_full())?;
                }
            }
        }
    }

    /// Opens a session, unless another caller has done so meanwhile.
    async fn open_once(
        &self,
        open: impl Future<Output = Result<SessionId, Error>>,
    ) -> Result<(), Error> {
        let _opening = self.opening.lock().await;
        if lock(&self.shared.numbers).session.is_none() {
            let session = Some(open.await?);
            *lock(&self.shared.numbers) = Numbers { session, ..Numbers::default() };
        }
        Ok(())
    }

    /// Takes `count` numbers, unless the last of them is a whole window after the oldest in flight.
    fn take(&self, count: u64) -> TicketResult {
        let mut numbers = lock(&self.shared.numbers);
        let Some(session) = numbers.session else { return TicketResult::NoSession };

        let sequence = numbers.last + 1;
        let last = numbers.last + count;
        let lowest_unacknowledged = numbers.in_flight.first().copied().unwrap_or(sequence);
        if last - lowest_unacknowledged >= self.window {
            return TicketResult::WindowFull;
        }

        numbers.last = last;
        numbers.in_flight.insert(sequence);
        let id = RequestId { session, sequence, lowest_unacknowledged };
        TicketResult::Taken(Ticket { shared: self.shared.clone(), id })
    }

    /// Lets the next request open another session, because `session` has expired.
    pub(crate) fn forget(&self, session: SessionId) {
        let mut numbers = lock(&self.shared.numbers);
        if numbers.session == Some(session) {
            *numbers = Numbers::default();
            drop(numbers);
            self.shared.advanced.notify_waiters();
        }
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used, reason = "tests")]
    use super::*;
    use futures_util::FutureExt;

    #[tokio::test]
    async fn a_full_window_waits_for_its_oldest_request() {
        // A client's id is any number, so it may look like that of a replica.
        let window = SessionId::CLIENT_WINDOW;
        let session = Session::new(window);
        lock(&session.shared.numbers).session = Some(SessionId(1));
        let take = || match session.take(1) {
            TicketResult::Taken(ticket) => Some(ticket),
            TicketResult::NoSession | TicketResult::WindowFull => None,
        };

        let late = take().unwrap();
        for _ in 1..window {
            assert_eq!(take().unwrap().id.lowest_unacknowledged, late.id.sequence);
        }
        assert!(matches!(session.take(1), TicketResult::WindowFull));

        let mut advanced = std::pin::pin!(session.shared.advanced.notified());
        assert!(advanced.as_mut().now_or_never().is_none());
        drop(late);
        advanced.now_or_never().expect("the waiting requests are notified");
        assert_eq!(take().unwrap().id.sequence, window + 1);
    }
}
