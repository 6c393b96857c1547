//! The client side of sessions: numbers requests so that each is applied once.
//!
//! A replica opens a session when it first writes, and another one when that has expired. A sequence
//! number identifies one command and is never reused: it is taken before the command is sent, and if
//! the caller is dropped in between, the number is skipped.

use crate::error::Error;
use crate::machine::commands::{Command, LoggedCommand, OpenSession, Outcome};
use crate::raft::replica::Replica;
use crate::runtime::{self, lock};
use crate::types::{RequestId, SessionId};
use std::collections::BTreeSet;
use std::sync::{Arc, Mutex};
use std::time::Duration;
use tokio::sync::{Notify, Semaphore};

/// The most requests in flight, and the widest span of their numbers: the window of outcomes that the
/// state machine stores for a session.
const IN_FLIGHT_MAX: usize = 4096;
/// The `retry_after` for further callers.
const OVERLOAD_RETRY: Duration = Duration::from_millis(50);

/// The session of one replica's clients.
pub(crate) struct Session {
    shared: Arc<SharedNumbers>,
    /// One permit for each request in flight or waiting for a number.
    permits: Semaphore,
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
    last: u64,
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
struct Ticket {
    shared: Arc<SharedNumbers>,
    id: RequestId,
}

impl Drop for Ticket {
    fn drop(&mut self) {
        let mut numbers = lock(&self.shared.numbers);
        if numbers.session != Some(self.id.session) {
            return;
        }
        let oldest = numbers.in_flight.first() == Some(&self.id.sequence);
        numbers.in_flight.remove(&self.id.sequence);
        drop(numbers);
        if oldest {
            self.shared.advanced.notify_waiters();
        }
    }
}

impl Default for Session {
    fn default() -> Self {
        let permits = Semaphore::new(IN_FLIGHT_MAX);
        Self { shared: Arc::default(), permits, opening: tokio::sync::Mutex::default() }
    }
}

impl Session {
    /// Applies `command` once, and returns its outcome. Not cancel safe: it may still be applied.
    pub(crate) async fn write(
        &self,
        replica: &Replica,
        command: Command,
        timeout: Duration,
    ) -> Result<Outcome, Error> {
        replica.check_split_brain()?;
        let overloaded = Error::Overloaded { retry_after: OVERLOAD_RETRY };
        let _permit = self.permits.try_acquire().map_err(|_| overloaded)?;
        let mut command = LoggedCommand::repeatable(command);
        for _ in 0..2 {
            let ticket = self.ticket(replica, timeout).await?;
            command.request = Some(ticket.id);
            match replica.propose(&command, timeout).await? {
                // A session expires an hour after its last use, and this request is seconds old. So the
                // session expired before the request, which was never applied.
                Outcome::Expired => self.forget(ticket.id.session),
                outcome => return Ok(outcome),
            }
        }
        Err(Error::RequestExpired)
    }

    async fn ticket(&self, replica: &Replica, timeout: Duration) -> Result<Ticket, Error> {
        let deadline = runtime::now() + timeout;
        loop {
            // Subscribe before the check, so that no notification is missed.
            let mut advanced = std::pin::pin!(self.shared.advanced.notified());
            advanced.as_mut().enable();
            match self.take() {
                TicketResult::Taken(ticket) => return Ok(ticket),
                TicketResult::NoSession => Box::pin(self.open(replica, timeout)).await?,
                // A slow request must not fail those after it: they wait for it.
                TicketResult::WindowFull => {
                    let overloaded = Error::Overloaded { retry_after: OVERLOAD_RETRY };
                    let waited = tokio::time::timeout_at(deadline, advanced).await;
                    waited.map_err(|_| overloaded)?;
                }
            }
        }
    }

    /// Opens a session, unless another caller has done so meanwhile.
    async fn open(&self, replica: &Replica, timeout: Duration) -> Result<(), Error> {
        let _opening = self.opening.lock().await;
        if lock(&self.shared.numbers).session.is_some() {
            return Ok(());
        }
        let open = LoggedCommand::repeatable(OpenSession);
        match replica.propose(&open, timeout).await? {
            Outcome::SessionOpened(session) => {
                *lock(&self.shared.numbers) =
                    Numbers { session: Some(session), ..Numbers::default() };
                Ok(())
            }
            other => Err(Error::Halted {
                cause: format!("unexpected outcome of OpenSession: {other:?}"),
            }),
        }
    }

    fn take(&self) -> TicketResult {
        let mut numbers = lock(&self.shared.numbers);
        let Some(session) = numbers.session else { return TicketResult::NoSession };
        let sequence = numbers.last + 1;
        let lowest_unacknowledged = numbers.in_flight.first().copied().unwrap_or(sequence);
        if sequence - lowest_unacknowledged >= IN_FLIGHT_MAX as u64 {
            return TicketResult::WindowFull;
        }
        numbers.last = sequence;
        numbers.in_flight.insert(sequence);
        let id = RequestId { session, sequence, lowest_unacknowledged };
        TicketResult::Taken(Ticket { shared: self.shared.clone(), id })
    }

    fn forget(&self, session: SessionId) {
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
        let session = Session::default();
        lock(&session.shared.numbers).session = Some(SessionId(1));
        let take = || match session.take() {
            TicketResult::Taken(ticket) => Some(ticket),
            TicketResult::NoSession | TicketResult::WindowFull => None,
        };
        let late = take().unwrap();
        for _ in 1..IN_FLIGHT_MAX {
            assert_eq!(take().unwrap().id.lowest_unacknowledged, late.id.sequence);
        }
        assert!(matches!(session.take(), TicketResult::WindowFull));
        let mut advanced = std::pin::pin!(session.shared.advanced.notified());
        assert!(advanced.as_mut().now_or_never().is_none());
        drop(late);
        advanced.now_or_never().expect("the waiting requests are notified");
        assert_eq!(take().unwrap().id.sequence, IN_FLIGHT_MAX as u64 + 1);
    }
}
