//! Accepts connections, and leaves enough file descriptors for the rest of the process.
//!
//! A process without a free descriptor can neither open the next file of its log nor start another
//! process. Guarantees:
//!
//! * A new connection counts as unauthenticated until it is [admitted](Connection::admit) for an
//!   identified client. Unauthenticated clients have a small [`Budget`] of their own. So a new
//!   connection is always accepted, and health checks are answered even when no more can be
//!   admitted.
//! * Admitted connections are limited by the caller's maximum and by the available descriptors.
//! * A failed accept is retried, after a pause if the process has run out of a resource.

use super::budget::{Budget, BudgetAccount, ClientId, Closer, Permit};
use crate::wire::problem::Problem;
use parking_lot::Mutex;
use rustix::process::{Resource, Rlimit, getrlimit, setrlimit};
use std::io;
use std::net::IpAddr;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;
use tokio::net::{TcpListener, TcpStream};
use tokio::task::JoinSet;
use tokio::time::sleep;

/// Descriptors reserved for files, peers and child processes; half of all if the limit is low.
const RESERVED_DESCRIPTORS: u64 = 512;
/// The most unauthenticated connections. One more evicts the oldest of the address that has most.
const UNAUTHENTICATED_MAX: usize = 512;
/// How long a new connection is safe from eviction, so that its client can identify itself.
/// Meanwhile further connections wait in the kernel's backlog.
const UNAUTHENTICATED_GRACE: Duration = Duration::from_millis(250);
/// How often the accept loop checks whether that grace period has ended.
const GRACE_INTERVAL: Duration = Duration::from_millis(5);
/// The pause before the next accept when the process has run out of a resource.
const ACCEPT_BACKOFF: Duration = Duration::from_millis(100);
/// The unsent bytes that the kernel buffers for a client. With this limit a slow reader makes
/// visible progress every few seconds. Without it, up to 4 MiB are buffered, and the socket accepts
/// more only after the client has read a third of them.
const UNSENT_BYTES_MAX: u32 = 128 << 10;

/// Raises this process's limit on open files to the maximum that the system allows.
///
/// Programs call it at their start. The usual soft limit of 1,024 only exists for the sake of
/// programs that use `select`.
pub fn raise_open_files_limit() {
    let Rlimit { current, maximum } = getrlimit(Resource::Nofile);
    // If this fails, connections stay within the current limit.
    if current != maximum {
        let _ = setrlimit(Resource::Nofile, Rlimit { current: maximum, maximum });
    }
}

/// The budgets for the connections of a server.
#[derive(Debug, Clone)]
pub struct ConnectionLimits {
    pub(crate) unauthenticated: Budget,
    pub(crate) admitted: Budget,
}

impl ConnectionLimits {
    /// Allows `wanted` connections, or fewer if the limit on open files is too low. Each connection
    /// needs `descriptors_each` file descriptors.
    #[must_use]
    pub fn new(wanted: usize, descriptors_each: u64) -> Self {
        let limit = getrlimit(Resource::Nofile).current.unwrap_or(u64::MAX);
        let reserved = RESERVED_DESCRIPTORS.min(limit / 2);
        let possible = usize::try_from((limit - reserved) / descriptors_each).unwrap_or(usize::MAX);

        // Unauthenticated clients get at most a quarter of the descriptors, and admitted clients
        // the rest.
        let unauthenticated = (possible / 4).clamp(1, UNAUTHENTICATED_MAX);
        let admitted = possible.saturating_sub(unauthenticated).clamp(1, wanted);

        // One client may have all connections, until another one needs some.
        Self {
            unauthenticated: Budget::preemptive(
                "unauthenticated_connections",
                unauthenticated,
                unauthenticated,
            ),
            admitted: Budget::preemptive("connections", admitted, admitted),
        }
    }

    /// Returns how many connections can be admitted.
    #[must_use]
    pub fn max(&self) -> usize {
        self.admitted.capacity()
    }

    /// Accepts connections forever, and serves each in a task of `tasks`. A task ends early if a
    /// [`Budget`] evicts its connection.
    pub async fn accept<F>(
        &self,
        listener: &TcpListener,
        tasks: &mut JoinSet<()>,
        serve: impl Fn(TcpStream, Connection) -> F,
    ) where
        F: Future<Output = ()> + Send + 'static,
    {
        loop {
            let accepted = tokio::select! {
                accepted = listener.accept() => accepted,
                // A finished task stays in the set until it is joined.
                Some(_) = tasks.join_next() => continue,
            };
            let (stream, peer) = match accepted {
                Ok(accepted) => accepted,
                Err(error) => {
                    back_off(&error).await;
                    continue;
                }
            };

            self.wait_for_grace_period().await;
            set_socket_options(&stream);

            let connection = Connection::new(self.clone(), peer.ip().to_canonical());
            let serving = serve(stream, connection.clone());
            tasks.spawn(async move {
                tokio::select! {
                    biased;
                    () = connection.closed() => {}
                    () = serving => {}
                }
            });
        }
    }

    /// Waits while a new connection would evict an unauthenticated client that is still in its
    /// grace period.
    async fn wait_for_grace_period(&self) {
        while let Some(victim_since) = self.unauthenticated.next_victim_since()
            && victim_since.elapsed() < UNAUTHENTICATED_GRACE
        {
            sleep(GRACE_INTERVAL).await;
        }
    }
}

/// An open connection, as budgets see it. Cheap to clone.
#[derive(Debug, Clone)]
pub struct Connection(Arc<ConnectionState>);

#[derive(Debug)]
struct ConnectionState {
    address: IpAddr,
    budgets: ConnectionLimits,
    closer: Arc<Closer>,
    is_admitted: AtomicBool,
    /// The connection's permit, from the budget of unauthenticated clients until it is admitted.
    permit: Mutex<Option<Permit>>,
}

impl Connection {
    pub(crate) fn new(budgets: ConnectionLimits, address: IpAddr) -> Self {
        let connection = Self(Arc::new(ConnectionState {
            address,
            budgets,
            closer: Arc::default(),
            is_admitted: AtomicBool::new(false),
            permit: Mutex::new(None),
        }));

        // This takes its first permit, as an unauthenticated client.
        connection.renew();
        connection
    }

    /// Waits until a [`Budget`] closes the connection.
    pub(crate) async fn closed(self) {
        self.0.closer.closed().await;
    }

    /// Returns the address of the other end.
    #[must_use]
    pub fn address(&self) -> IpAddr {
        self.0.address
    }

    /// Returns the account of `client` on this connection.
    #[must_use]
    pub fn account(&self, client: ClientId) -> BudgetAccount {
        BudgetAccount { client, closer: self.0.closer.clone() }
    }

    pub(crate) fn is_admitted(&self) -> bool {
        self.0.is_admitted.load(Ordering::Relaxed)
    }

    /// Counts the connection as one of `client`, unless it was admitted before.
    ///
    /// # Errors
    /// The maximum number of connections is open, and nobody has over twice as many as `client`.
    pub fn admit(&self, client: &ClientId) -> Result<(), Problem> {
        if self.is_admitted() {
            return Ok(());
        }

        // Another request of this connection may have admitted it before the lock was taken.
        let mut permit = self.0.permit.lock();
        if self.is_admitted() {
            return Ok(());
        }

        let budgets = &self.0.budgets;
        let mut admitted = budgets.admitted.permit(self.account(client.clone()));
        if !admitted.try_resize(1) {
            return Err(Problem::too_many_connections(budgets.max()));
        }

        *permit = Some(admitted);
        self.0.is_admitted.store(true, Ordering::Relaxed);
        Ok(())
    }

    /// Makes an unauthenticated connection the newest one, and so the last of its address to be
    /// evicted.
    pub(crate) fn renew(&self) {
        let mut permit = self.0.permit.lock();
        if self.is_admitted() {
            return;
        }

        // The old permit is released before the new one is charged, which resets the age.
        let account = self.account(ClientId::at(self.0.address));
        let renewed = permit.insert(self.0.budgets.unauthenticated.permit(account));
        renewed.force(1);
    }
}

fn set_socket_options(stream: &TcpStream) {
    // A response is one write, so waiting for more data would only delay it. Errors are ignored: a
    // socket that rejects an option is broken, and fails at the first read.
    let _ = stream.set_nodelay(true);
    #[cfg(target_os = "linux")]
    let _ = socket2::SockRef::from(stream).set_tcp_notsent_lowat(UNSENT_BYTES_MAX);
}

/// Pauses after a failed accept, unless only the client has disconnected.
async fn back_off(error: &io::Error) {
    use io::ErrorKind::{ConnectionAborted, ConnectionRefused, ConnectionReset};
    if !matches!(error.kind(), ConnectionAborted | ConnectionRefused | ConnectionReset) {
        tracing::warn!(%error, "cannot accept connections; retrying");
        sleep(ACCEPT_BACKOFF).await;
    }
}
