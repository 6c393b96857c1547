//! Limits the number of unauthenticated connections.
//!
//! Each connection has its own task, so that a silent one blocks nobody. When there are too many,
//! the client with the most loses its oldest one. Peers authenticate immediately, so that
//! connection is the least likely to be a peer's.
//!
//! There are no deadlines here: the caller's tasks have their own.

use crate::runtime::{self, AbortOnDrop};
use std::collections::VecDeque;
use std::future::Future;

/// The tasks of unauthenticated connections. Dropping this closes all of them.
///
/// `C` identifies a client: an address, or `()` if clients cannot be distinguished.
pub struct Unauthenticated<C> {
    limit: usize,
    /// Oldest first.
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
        self.waiting.retain(|(_, task)| !task.is_finished());

        if self.waiting.len() >= self.limit
            && let Some(position) = self.oldest_of_heaviest_client()
        {
            self.waiting.remove(position);
        }
        self.waiting.push_back((client, AbortOnDrop::new(runtime::spawn(handshake))));
    }

    /// Returns the position of the oldest connection among those of the clients with the most.
    fn oldest_of_heaviest_client(&self) -> Option<usize> {
        let clients = || self.waiting.iter().map(|(client, _)| client);
        let connections_of = |client: &C| clients().filter(|other| *other == client).count();

        // Of several maxima, `max_by_key` returns the last, which in reverse order is the oldest.
        let newest_first = clients().enumerate().rev();
        let (position, _) = newest_first.max_by_key(|(_, client)| connections_of(client))?;
        Some(position)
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
        let third = ends.remove(2);
        let fourth = ends.remove(2);

        for end in ends {
            end.await.unwrap_err();
        }
        assert_eq!(
            unauthenticated.waiting.iter().filter(|((), task)| !task.is_finished()).count(),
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
