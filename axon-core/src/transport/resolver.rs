//! Resolves the names of peers, and remembers the addresses for when the name server fails (as in
//! RFC 8767).
//!
//! * Each dial asks the name server, so a peer that has moved is found. A name has one lookup at a
//!   time.
//! * If the lookup fails or is slow, the dial uses the last addresses. A wrong one does no harm:
//!   the peer has to prove the secret and its id.
//! * The address that worked last is tried first, and stored in a file for the next start. That
//!   file is only a hint, so it is not synced, and errors are ignored.

use crate::runtime::{self, lock};
use futures_util::FutureExt;
use futures_util::future::{BoxFuture, Shared};
use std::collections::BTreeMap;
use std::io::Write;
use std::net::SocketAddr;
use std::path::PathBuf;
use std::sync::Mutex;
use std::time::Duration;
use std::{fs, io};
use tokio::time::{Instant, Timeout, timeout_at};

/// How long after the start of a lookup a dial falls back to the last addresses.
const STALE_AFTER: Duration = Duration::from_millis(200);
/// How long a dial waits for a lookup if no address is known. Less than the timeout of a dial, so
/// that its error names the cause.
const LOOKUP_DEADLINE: Duration = Duration::from_secs(3);
/// The most names that are remembered.
const NAMES_MAX: usize = 256;

type LookupResult = Result<Vec<SocketAddr>, String>;
type Lookup = BoxFuture<'static, LookupResult>;

/// A resolver that serves stale addresses. See the module documentation.
pub(super) struct Resolver {
    names: Mutex<BTreeMap<String, Name>>,
    /// The file of the addresses that worked. Locked while it is written.
    file: tokio::sync::Mutex<Option<PathBuf>>,
    /// Asks the name server. Tests replace it.
    pub(super) look_up: fn(String) -> Lookup,
}

/// What is known about a name.
#[derive(Default)]
struct Name {
    /// The result of the last lookup that succeeded.
    addresses: Vec<SocketAddr>,
    /// The address at which the peer last answered.
    worked: Option<SocketAddr>,
    /// The lookup whose result was not used yet.
    pending: Option<PendingLookup>,
    /// Whether lookups fail, and that was logged.
    is_failing: bool,
}

struct PendingLookup {
    result: Shared<Lookup>,
    started: Instant,
}

impl Resolver {
    /// Creates a resolver that starts with the addresses in `file`. Blocks on the disk.
    pub(super) fn new(file: Option<PathBuf>) -> Self {
        let text = file.as_ref().and_then(|file| fs::read_to_string(file).ok()).unwrap_or_default();
        let names = text.lines().take(NAMES_MAX).filter_map(parse_line).collect();
        Self { names: Mutex::new(names), file: file.into(), look_up: ask_name_server }
    }

    /// Returns the addresses to try for `name` (`host:port`), in order. Cancel safe.
    pub(super) async fn resolve(&self, name: &str) -> io::Result<Vec<SocketAddr>> {
        if let Ok(address) = name.parse() {
            return Ok(vec![address]);
        }

        let start_lookup = || (self.look_up)(name.to_owned());
        let lookup = self.with_name(name, |known| known.join_lookup(start_lookup));
        let result_in_time = lookup.await.ok();
        self.with_name(name, |known| known.finish_lookup(name, result_in_time))
    }

    /// Records that the peer `name` has answered at `address`.
    pub(super) async fn record_success(&self, name: &str, address: SocketAddr) {
        if name.parse::<SocketAddr>().is_ok() {
            return;
        }

        let previous = self.with_name(name, |known| known.worked.replace(address));
        if previous != Some(address) {
            self.write_file().await;
        }
    }

    /// Replaces the file, if there is one, with a line for each name whose peer has answered.
    async fn write_file(&self) {
        let file = self.file.lock().await;
        let Some(path) = file.clone() else { return };

        let line = |(name, known): (&String, &Name)| Some(format!("{name} {}\n", known.worked?));
        let text: String = lock(&self.names).iter().filter_map(line).collect();

        let unfinished = path.with_extension("new");
        let write = move || {
            runtime::private::create_file(&unfinished)?.write_all(text.as_bytes())?;
            fs::rename(&unfinished, path)
        };
        if let Err(error) = runtime::blocking(write).await {
            tracing::debug!(%error, "cannot store the addresses of peers");
        }
    }

    /// Calls `act` with what is known about `name`. A new name may evict another one.
    fn with_name<T>(&self, name: &str, act: impl FnOnce(&mut Name) -> T) -> T {
        let mut names = lock(&self.names);
        if names.len() >= NAMES_MAX && !names.contains_key(name) {
            names.pop_first();
        }
        act(names.entry(name.to_owned()).or_default())
    }
}

impl Name {
    /// Returns the running lookup, or one from `start`, limited to the time that a dial may wait.
    fn join_lookup(&mut self, start: impl FnOnce() -> Lookup) -> Timeout<Shared<Lookup>> {
        // The previous lookup may have ended after its dial had stopped waiting.
        if let Some(pending) = &self.pending
            && let Some(late_result) = pending.result.clone().now_or_never()
        {
            self.pending = None;
            if let Ok(addresses) = late_result {
                self.addresses = addresses;
            }
        }

        let pending = self.pending.get_or_insert_with(|| PendingLookup {
            result: start().shared(),
            started: runtime::now(),
        });
        let deadline = if self.addresses.is_empty() {
            runtime::now() + LOOKUP_DEADLINE
        } else {
            pending.started + STALE_AFTER
        };
        timeout_at(deadline, pending.result.clone())
    }

    /// Takes the `result` of a lookup, or `None` if it still runs. Returns the addresses to try.
    fn finish_lookup(
        &mut self,
        name: &str,
        result: Option<LookupResult>,
    ) -> io::Result<Vec<SocketAddr>> {
        if result.is_some() {
            self.pending = None;
        }

        match result.unwrap_or_else(|| Err("the name server is not responding".into())) {
            Ok(addresses) => {
                self.addresses = addresses;
                self.is_failing = false;
            }
            Err(error) if self.addresses.is_empty() => {
                return Err(io::Error::other(format!("DNS lookup failed: {error}")));
            }
            Err(_) if self.is_failing => {}
            Err(error) => {
                self.is_failing = true;

                // Logged from another task: the caller may be a task of Raft, which does not log.
                let text = format!("DNS lookup of {name} failed, using its last address: {error}");
                runtime::spawn(async move { tracing::warn!("{text}") });
            }
        }

        // The address that worked comes first.
        self.addresses.sort_by_key(|address| Some(*address) != self.worked);
        Ok(self.addresses.clone())
    }
}

/// Parses a line of the file: a name, and the address that worked.
fn parse_line(line: &str) -> Option<(String, Name)> {
    let (name, address) = line.split_once(' ')?;
    let address = address.parse().ok()?;
    let known = Name { addresses: vec![address], worked: Some(address), ..Name::default() };
    Some((name.to_owned(), known))
}

fn ask_name_server(name: String) -> Lookup {
    Box::pin(async move {
        match tokio::net::lookup_host(name).await {
            Ok(addresses) => Ok(addresses.collect()),
            Err(error) => Err(error.to_string()),
        }
    })
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used, reason = "tests")]
    use super::*;

    fn address(last: u8) -> SocketAddr {
        SocketAddr::from(([10, 0, 0, last], 9001))
    }

    #[tokio::test(start_paused = true)]
    async fn a_name_keeps_its_addresses_while_the_name_server_fails() {
        let directory = tempfile::tempdir().unwrap();
        let file = Some(directory.path().join("addresses"));
        let mut resolver = Resolver::new(file.clone());
        resolver.look_up = |_| async { Ok(vec![address(1), address(2)]) }.boxed();
        assert_eq!(resolver.resolve("a:9001").await.unwrap(), [address(1), address(2)]);
        resolver.record_success("a:9001", address(2)).await;

        resolver.look_up = |_| async { Err("refused".into()) }.boxed();
        assert_eq!(resolver.resolve("a:9001").await.unwrap(), [address(2), address(1)]);
        let unknown = resolver.resolve("b:9001").await.unwrap_err();
        assert_eq!(unknown.to_string(), "DNS lookup failed: refused");

        let mut restarted = Resolver::new(file);
        restarted.look_up =
            |_| tokio::time::sleep(10 * STALE_AFTER).map(|()| Ok(vec![address(3)])).boxed();
        let begun = runtime::now();
        for _ in 0..3 {
            assert_eq!(restarted.resolve("a:9001").await.unwrap(), [address(2)]);
        }
        assert_eq!(begun.elapsed(), STALE_AFTER, "only the first dial waits");

        tokio::time::sleep(10 * STALE_AFTER).await;
        assert_eq!(
            restarted.resolve("a:9001").await.unwrap(),
            [address(3)],
            "a late answer counts"
        );
    }
}
