//! Malformed and hostile requests, to a launcher with three nodes, to the first node, and to its peer
//! port.
//!
//! The requests are data ([`http`], [`requests`]), each on a connection of its own. Those that must be
//! rejected write keys under `never/`. Afterwards the same processes run in bounded memory; stored data is
//! unchanged, and no rejected request was applied.

mod case;
mod http;
mod peer;
mod requests;
mod target;
mod tls;

use crate::TestRun;
use axon_testkit::harness::Check;
use case::Case;
use futures_util::{StreamExt, stream};
use rand::SeedableRng;
use rand::rngs::StdRng;
use target::AttackTarget;

/// Connections at a time; 16 of them wait for timeouts.
const CONCURRENCY: usize = 64;
/// Errors that are printed.
const SHOWN_MAX: usize = 40;

pub async fn run(run: &TestRun) -> Check<String> {
    let mut target = AttackTarget::start(run).await?;
    let apis = target.apis();
    let (mut count, mut errors) = (0, Vec::<String>::new());
    for pass in 0..run.count(1) {
        let mut cases: Vec<Case> = Vec::new();
        for api in &apis {
            if pass == 0 {
                cases.extend(http::slow(api));
            }
            cases.extend(http::malformed(api));
            cases.extend(requests::all(api));
        }
        cases.retain(|case| run.args.only.as_ref().is_none_or(|part| case.name.contains(part)));
        count += cases.len();
        let checks = cases.into_iter().map(|case| async move {
            case.check().await.map_err(|error| format!("{}: {error}", case.name))
        });
        let mut checks = stream::iter(checks).buffer_unordered(CONCURRENCY);
        while let Some(checked) = checks.next().await {
            errors.extend(checked.err());
        }
    }
    if run.args.only.is_none() {
        let mut rng = StdRng::seed_from_u64(run.seed);
        let (attacks, failed) = target.peer_port().await?.attack(&mut rng).await?;
        count += attacks;
        errors.extend(failed);
    }
    errors.extend(target.check_unchanged().await.err());
    if run.args.keep || !errors.is_empty() {
        target.keep();
    }
    errors.iter().take(SHOWN_MAX).for_each(|error| println!("  {error}"));
    let result = format!("{count} requests, {} faults", errors.len());
    if errors.is_empty() { Ok(result) } else { Err(result) }
}
