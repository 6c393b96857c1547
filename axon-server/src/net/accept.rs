//! Accepts connections, and leaves enough file descriptors for the rest of the process.
//!
//! A process without a free descriptor can neither open the next file of its log nor start another process.
//! Guarantees:
//!
//! * At most as many connections are served as the caller allows and as there are descriptors for.
//! * One client address holds at most half of them, unless it is this machine.
//! * The latest [`SURPLUS_MAX`] beyond that are still accepted, so that the caller can answer health checks
//!   and reject other requests with an explanation.
//! * A failed accept is retried, after a pause if the process has run out of a resource.

use rustix::process::{Resource, Rlimit, getrlimit, setrlimit};
use std::collections::{HashMap, VecDeque};
use std::io;
use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;
use std::time::Duration;
use tokio::net::{TcpListener, TcpStream};
use tokio::task::JoinSet;
use tokio::time::sleep;

/// Descriptors reserved for files, peers, surplus connections and child processes; half of all if the limit
/// is low.
const RESERVED: u64 = 512;
/// Open connections beyond the maximum; a further one closes the oldest.
const SURPLUS_MAX: usize = 64;
/// Pause before the next accept when the process has run out of a resource, such as descriptors.
const PAUSE: Duration = Duration::from_millis(100);
/// Bytes that the kernel buffers for a client before it has sent them. With this limit a slow reader makes
/// visible progress every few seconds. Without it, up to 4 MiB are buffered, and the socket accepts more only
/// after the client has read a third of them.
const UNSENT_BYTES_MAX: u32 = 128 << 10;

/// Raises this process's limit on open files to the maximum that the system allows.
///
/// Programs call it at their start: the usual soft limit, 1,024, exists for programs that use `select`.
pub fn raise_open_files_limit() {
    let Rlimit { current, maximum } = getrlimit(Resource::Nofile);
    // If this fails, connections stay within the current limit.
    if current != maximum {
        let _ = setrlimit(Resource::Nofile, Rlimit { current: maximum, maximum });
    }
}

/// Returns how many of `wanted` connections this process can hold if each needs `descriptors`.
#[must_use]
pub fn connections_within_limit(wanted: usize, descriptors: u64) -> usize {
    let limit = getrlimit(Resource::Nofile).current.unwrap_or(u64::MAX);
    let free = limit - RESERVED.min(limit / 2);
    usize::try_from(free / descriptors).unwrap_or(usize::MAX).clamp(1, wanted)
}

/// Accepts connections forever and serves each in its own task.
///
/// The last argument of `serve` tells whether the connection is a surplus one, beyond `connections_max`: then
/// it must reject requests and close the connection. `count` receives the number of open connections without
/// the surplus ones. Dropping the future closes the surplus ones and leaves `connections` to the caller.
pub async fn accept<F>(
    listener: &TcpListener,
    connections_max: usize,
    connections: &mut JoinSet<()>,
    serve: impl Fn(TcpStream, SocketAddr, bool) -> F,
    count: impl Fn(usize),
) where
    F: Future<Output = ()> + Send + 'static,
{
    // One set per connection: dropping it aborts the task.
    let mut surplus = VecDeque::new();
    // Each connection holds a reference of its client's address.
    let mut clients: HashMap<IpAddr, Arc<()>> = HashMap::new();
    loop {
        tokio::select! {
            accepted = listener.accept() => match accepted {
                Err(error) => recover(&error).await,
                Ok((stream, peer)) => {
                    prepare(&stream);
                    let address = peer.ip().to_canonical();
                    let client = clients.entry(address).or_default().clone();
                    // Without this one and the entry.
                    let open = Arc::strong_count(&client) - 2;
                    let crowded = !address.is_loopback() && open >= connections_max.div_ceil(2);
                    if connections.len() < connections_max && !crowded {
                        let serving = serve(stream, peer, false);
                        connections.spawn(async move {
                            serving.await;
                            drop(client);
                        });
                    } else {
                        surplus.truncate(SURPLUS_MAX - 1);
                        surplus.push_front(JoinSet::from_iter([serve(stream, peer, true)]));
                    }
                }
            },
            Some(_) = connections.join_next() => {
                if clients.len() > 2 * connections.len() {
                    clients.retain(|_, client| Arc::strong_count(client) > 1);
                }
            }
        }
        count(connections.len());
    }
}

fn prepare(stream: &TcpStream) {
    // A response is one write: waiting for more data would only delay it. A socket that rejects an option is
    // broken and fails at the first read.
    let _ = stream.set_nodelay(true);
    #[cfg(target_os = "linux")]
    let _ = socket2::SockRef::from(stream).set_tcp_notsent_lowat(UNSENT_BYTES_MAX);
}

/// Pauses after a failed accept, unless only the client has disconnected.
async fn recover(error: &io::Error) {
    use io::ErrorKind::{ConnectionAborted, ConnectionRefused, ConnectionReset};
    if !matches!(error.kind(), ConnectionAborted | ConnectionRefused | ConnectionReset) {
        tracing::warn!(%error, "cannot accept connections; retrying");
        sleep(PAUSE).await;
    }
}
