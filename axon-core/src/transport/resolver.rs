//! Resolves the names of peers, and remembers the addresses for when the name server fails (as in RFC 8767).
//!
//! * Each dial asks the name server, so a peer that has moved is found. A name has one lookup at a time.
//! * If the lookup fails or is slow, the dial uses the last addresses. A wrong one does no harm: the peer has to prove
//!   the secret and its id.
//! * The address that worked last is tried first, and stored in a file for the next start. That file is only a hint,
//!   so it is not synced, and errors are ignored.

use crate::runtime::{self, lock};
use futures_util::FutureExt;
use futures_util::future::{BoxFuture, Shared};
use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::path::PathBuf;
use std::sync::Mutex;
use std::time::Duration;
use std::{fs, io};
use tokio::time::{Instant, timeout_at};

/// How long after the start of a lookup a dial uses the last addresses.
const STALE_AFTER: Duration = Duration::from_millis(200);
/// How long a dial waits for a lookup if there are none. Less than the timeout of a dial, so that its error says why.
const LOOKUP_DEADLINE: Duration = Duration::from_secs(3);
/// The names that are remembered.
const NAMES_MAX: usize = 256;

type Lookup = BoxFuture<'static, Result<Vec<SocketAddr>, String>>;

/// See the module documentation.
pub(super) struct Resolver {
    names: Mutex<BTreeMap<String, Name>>,
    /// Locked while it is written.
    file: tokio::sync::Mutex<Option<PathBuf>>,
    look_up: fn(String) -> Lookup,
}

#[derive(Default)]
struct Name {
    /// The result of the last lookup that succeeded.
    addresses: Vec<SocketAddr>,
    worked: Option<SocketAddr>,
    /// The lookup whose result was not used yet, and its start.
    lookup: Option<(Shared<Lookup>, Instant)>,
    is_failing: bool,
}

impl Resolver {
    /// Creates a resolver that starts with the addresses in `file`. Blocks on the disk.
    pub(super) fn new(file: Option<PathBuf>) -> Self {
        let text = file.as_ref().and_then(|file| fs::read_to_string(file).ok()).unwrap_or_default();
        let names = text.lines().take(NAMES_MAX).filter_map(|line| {
            let (name, address) = line.split_once(' ')?;
            let address = address.parse().ok()?;
            let known = Name { addresses: vec![address], worked: Some(address), ..Name::default() };
            Some((name.to_owned(), known))
        });
        let look_up = |name: String| {
            let found = tokio::net::lookup_host(name);
            found
                .map(|found| found.map(Iterator::collect).map_err(|error| error.to_string()))
                .boxed()
        };
        Self { names: Mutex::new(names.collect()), file: file.into(), look_up }
    }

    /// Returns the addresses to try for `name` (`host:port`), in order. Cancel safe.
    pub(super) async fn resolve(&self, name: &str) -> io::Result<Vec<SocketAddr>> {
        if let Ok(address) = name.parse() {
            return Ok(vec![address]);
        }
        let (lookup, deadline) = self.with(name, |known| {
            // A lookup that ended after its dial had stopped waiting.
            let late = known.lookup.as_ref().and_then(|(lookup, _)| lookup.clone().now_or_never());
            if let Some(found) = late {
                known.lookup = None;
                known.addresses = found.unwrap_or_else(|_| std::mem::take(&mut known.addresses));
            }
            let start = || ((self.look_up)(name.to_owned()).shared(), runtime::now());
            let (lookup, begun) = known.lookup.get_or_insert_with(start).clone();
            let is_new = known.addresses.is_empty();
            (lookup, if is_new { runtime::now() + LOOKUP_DEADLINE } else { begun + STALE_AFTER })
        });
        let found = timeout_at(deadline, lookup).await;
        self.with(name, |known| {
            known.lookup.take_if(|_| found.is_ok());
            match found.unwrap_or_else(|_| Err("the name server does not answer".into())) {
                Ok(addresses) => (known.addresses, known.is_failing) = (addresses, false),
                Err(error) if known.addresses.is_empty() => {
                    return Err(io::Error::other(format!("DNS lookup failed: {error}")));
                }
                Err(error) if !std::mem::replace(&mut known.is_failing, true) => {
                    let text =
                        format!("DNS lookup of {name} failed, using its last address: {error}");
                    // The caller may be a task of Raft, which does not log.
                    runtime::spawn(async move { tracing::warn!("{text}") });
                }
                Err(_) => {}
            }
            known.addresses.sort_by_key(|address| Some(*address) != known.worked);
            Ok(known.addresses.clone())
        })
    }

    /// Records that the peer `name` has answered at `address`.
    pub(super) async fn worked(&self, name: &str, address: SocketAddr) {
        if name.parse::<SocketAddr>().is_ok()
            || self.with(name, |known| known.worked.replace(address)) == Some(address)
        {
            return;
        }
        let file = self.file.lock().await;
        let Some(path) = file.clone() else { return };
        let line = |(name, known): (&String, &Name)| Some(format!("{name} {}\n", known.worked?));
        let text: String = lock(&self.names).iter().filter_map(line).collect();
        let new = path.with_extension("new");
        let writing = move || fs::write(&new, text).and_then(|()| fs::rename(&new, path));
        if let Err(error) = runtime::blocking(writing).await {
            tracing::debug!(%error, "cannot store the addresses of peers");
        }
    }

    fn with<T>(&self, name: &str, act: impl FnOnce(&mut Name) -> T) -> T {
        let mut names = lock(&self.names);
        if names.len() >= NAMES_MAX && !names.contains_key(name) {
            names.pop_first();
        }
        act(names.entry(name.to_owned()).or_default())
    }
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
        resolver.worked("a:9001", address(2)).await;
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
