//! Credentials: the tokens of the launcher, and the sessions of signed-in browsers.
//!
//! Everything is in memory: after a restart of the launcher, browsers sign in again. Only the digest of a
//! session's id is stored.
//!
//! * There are at most [`SESSIONS_MAX`] sessions; a further one ends the oldest of the user with the most sessions.
//!   Each ends after [`SESSION_TIME`].
//! * A valid token is always accepted, so nobody can lock others out: tokens are too long to guess. The nodes
//!   rate-limit passwords.

use crate::journal::events::EventLog;
use crate::supervisor::client::Client;
use crate::wire::{Event, Severity};
use axon_server::{Token, random_digits};
use parking_lot::{Mutex, MutexGuard};
use std::cmp::Reverse;
use std::collections::HashMap;
use std::net::IpAddr;
use std::sync::Arc;
use std::time::{Duration, Instant};

const SESSIONS_MAX: usize = 4_096;

/// How long a session lasts.
pub const SESSION_TIME: Duration = Duration::from_hours(12);

/// Minimum time between two events about refused clients.
const REPORT_EVERY: Duration = Duration::from_mins(1);

/// The tokens of the launcher, and who has signed in.
#[derive(Debug)]
pub struct Credentials {
    tokens: Vec<Token>,
    events: Arc<EventLog>,
    sessions: Mutex<Sessions>,
    refusals: Mutex<Refusals>,
}

impl Credentials {
    /// Accepts `tokens`; refused clients become events.
    pub fn new(tokens: Vec<Token>, events: Arc<EventLog>) -> Self {
        Self { tokens, events, sessions: Mutex::default(), refusals: Mutex::default() }
    }

    /// Returns whether `presented` is a token of the launcher.
    pub fn is_own(&self, presented: &[u8]) -> bool {
        self.tokens.iter().any(|token| token.is(presented))
    }

    /// Records that a client at `peer` has sent a wrong token or password.
    pub fn refuse(&self, peer: Option<IpAddr>) {
        let mut refusals = self.refusals.lock();
        let Some(count) = refusals.count(Instant::now()) else { return };
        drop(refusals);
        let peer = peer.map_or("an unknown address".to_owned(), |peer| peer.to_string());
        let text = match count {
            1 => format!("a client at {peer} sent a wrong token or password"),
            _ => {
                format!("clients sent {count} wrong tokens or passwords, the last one from {peer}")
            }
        };
        tracing::warn!("{text}");
        self.events.record(Event::new(Severity::Warning, "sign_in_refused", text));
    }

    /// Opens a session for `client`, who has signed in as `user`, and returns its id.
    pub fn open_session(&self, client: Client, user: String) -> String {
        self.sessions().open(client, user, Instant::now())
    }

    /// Returns whose session `id` is, if it is open.
    pub fn session(&self, id: &str) -> Option<Client> {
        self.sessions().find(id, Instant::now())
    }

    pub fn close_session(&self, id: &str) {
        self.sessions().close(id);
    }

    fn sessions(&self) -> MutexGuard<'_, Sessions> {
        self.sessions.lock()
    }
}

/// The open sessions, oldest first.
#[derive(Debug, Default)]
struct Sessions(Vec<Session>);

#[derive(Debug)]
struct Session {
    id: Token,
    opened: Instant,
    client: Client,
    user: String,
}

impl Sessions {
    fn open(&mut self, client: Client, user: String, now: Instant) -> String {
        if self.0.len() == SESSIONS_MAX {
            let mut counts: HashMap<&str, usize> = HashMap::new();
            self.0.iter().for_each(|session| *counts.entry(&session.user).or_default() += 1);
            let oldest = (0..SESSIONS_MAX).min_by_key(|at| Reverse(counts[&*self.0[*at].user]));
            self.0.remove(oldest.expect("there are sessions"));
        }
        let text = random_digits();
        let id = Token::new(&text).expect("random digits are a valid token");
        self.0.push(Session { id, opened: now, client, user });
        text
    }

    fn find(&mut self, id: &str, now: Instant) -> Option<Client> {
        self.0.retain(|session| now.duration_since(session.opened) < SESSION_TIME);
        let id = Token::new(id)?;
        self.0.iter().find(|session| session.id == id).map(|session| session.client.clone())
    }

    fn close(&mut self, id: &str) {
        let id = Token::new(id);
        self.0.retain(|session| Some(&session.id) != id.as_ref());
    }
}

/// Counts refused clients.
#[derive(Debug, Default)]
struct Refusals {
    reported: Option<Instant>,
    unreported: u64,
}

impl Refusals {
    /// Counts one. Returns the number since the last report when the next one is due.
    fn count(&mut self, now: Instant) -> Option<u64> {
        self.unreported += 1;
        if self.reported.is_some_and(|reported| now.duration_since(reported) < REPORT_EVERY) {
            return None;
        }
        self.reported = Some(now);
        Some(std::mem::take(&mut self.unreported))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_session_is_valid_until_it_is_closed_or_old() {
        let (mut sessions, now) = (Sessions::default(), Instant::now());
        let [one, two] = [Client::Owner, Client::Anonymous]
            .map(|client| sessions.open(client, String::new(), now));
        assert_ne!(one, two);
        assert_eq!(sessions.find(&one, now), Some(Client::Owner));
        assert_eq!(sessions.find(&two, now), Some(Client::Anonymous));
        assert!(sessions.find("", now).is_none() && sessions.find(&one[1..], now).is_none());
        sessions.close(&one);
        assert!(sessions.find(&one, now).is_none());
        assert!(sessions.find(&two, now + Duration::from_hours(11)).is_some());
        assert!(sessions.find(&two, now + SESSION_TIME).is_none());
        assert!(sessions.0.is_empty(), "an old session takes no space");
    }

    #[test]
    fn one_session_too_many_ends_the_oldest_of_the_user_who_has_most() {
        let (mut sessions, now) = (Sessions::default(), Instant::now());
        let mut open = |user: &str| sessions.open(Client::Owner, user.into(), now);
        let other = open("ada");
        let ids: Vec<_> = (0..SESSIONS_MAX).map(|_| open("eve")).collect();
        let is_open = [&other, &ids[0], &ids[1]].map(|id| sessions.find(id, now).is_some());
        assert_eq!(is_open, [true, false, true]);
    }

    #[test]
    fn refusals_are_reported_once_a_minute_with_their_number() {
        let (mut refusals, now) = (Refusals::default(), Instant::now());
        assert_eq!(refusals.count(now), Some(1));
        assert_eq!(refusals.count(now), None);
        assert_eq!(refusals.count(now + Duration::from_secs(59)), None);
        assert_eq!(refusals.count(now + REPORT_EVERY), Some(3));
    }
}
