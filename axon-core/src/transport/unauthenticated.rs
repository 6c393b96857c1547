//! Limits the number of unauthenticated connections.
//!
//! Each is handled by its own task, so that a silent one blocks nobody. When there are too many, one of the
//! client with the most is closed, its oldest: peers authenticate immediately, so it is the least likely to be
//! one. Dropping this closes all of them.
//!
//! It sets no deadlines: the caller's tasks have their own.

use crate::runtime::{self, AbortOnDrop};
use std::collections::VecDeque;
use std::future::Future;

/// The tasks of unauthenticated connections, oldest first, each with its client: an address, or `()` if clients
/// cannot be distinguished.
pub struct Unauthenticated<C> {
    limit: usize,
    waiting: VecDeque<(C, AbortOnDrop)>,
}

impl<C> std::fmt::Debug for Unauthenticated<C> {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Unauthenticated").finish_non_exhaustive()
    }
}

impl<C: PartialEq> Unauthenticated<C> {
    /// Allows up to `limit` unauthenticated connections.
    #[must_use]
    pub fn new(limit: usize) -> Self {
        Self { limit, waiting: VecDeque::new() }
    }

    /// Spawns `handshake`, which ends when the connection of `client` is authenticated or closed.
    pub fn admit(&mut self, client: C, handshake: impl Future<Output = ()> + Send + 'static) {
        self.waiting.retain(|(_, task)| !task.0.is_finished());
        if self.waiting.len() >= self.limit {
            let count =
                |client: &C| self.waiting.iter().filter(|(other, _)| other == client).count();
            // The last of several maxima, in reverse order: the oldest.
            let crowded =
                (0..self.waiting.len()).rev().max_by_key(|at| count(&self.waiting[*at].0));
            self.waiting.remove(crowded.unwrap_or(0));
        }
        self.waiting.push_back((client, AbortOnDrop(runtime::spawn(handshake))));
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used, reason = "tests")]
    use super::*;
    use tokio::sync::oneshot;

    #[tokio::test]
    async fn closes_the_oldest_connection_when_there_are_too_many() {
        let mut unauthenticated = Unauthenticated::new(2);
        let mut ends: Vec<_> = (0..4)
            .map(|_| {
                let (held, end) = oneshot::channel::<()>();
                unauthenticated.admit((), async move {
                    let _held = held;
                    std::future::pending::<()>().await;
                });
                end
            })
            .collect();
        let (third, fourth) = (ends.remove(2), ends.remove(2));
        for end in ends {
            end.await.unwrap_err();
        }
        assert_eq!(
            unauthenticated.waiting.iter().filter(|((), task)| !task.0.is_finished()).count(),
            2
        );
        drop(unauthenticated);
        third.await.unwrap_err();
        fourth.await.unwrap_err();
    }

    #[tokio::test]
    async fn the_client_with_the_most_connections_loses_one() {
        let mut unauthenticated = Unauthenticated::new(4);
        for client in ["peer", "flood", "flood", "other", "flood", "flood", "flood"] {
            unauthenticated.admit(client, std::future::pending());
        }
        let clients: Vec<_> = unauthenticated.waiting.iter().map(|(client, _)| *client).collect();
        assert_eq!(clients, ["peer", "other", "flood", "flood"]);
    }
}
