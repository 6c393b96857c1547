//! The commands of a script that use leases.

use super::commands::seconds;
use axon_core::{Error, LeaseId, Op, Store};

/// Runs the command in `words`: its name, the replica, and its arguments.
pub async fn run(store: Store, words: &[&str]) -> Result<String, Error> {
    let leases = store.leases();
    let lease = |text: &str| text.parse::<LeaseId>().expect("a lease id");
    match words {
        ["grant", _, id, ttl] => {
            let granted = leases.grant(Some(lease(id)), seconds(ttl)).await?;
            Ok(format!("lease {granted}"))
        }
        ["attach", _, pair, id] => {
            let (key, value) = pair.split_once('=').expect("attach N k=v lease");
            let put = Op::put_expiring(key, value.to_owned(), lease(id));
            let done = store.txn().then([put]).commit().await?;
            Ok(format!("ok @rev {}", done.revision))
        }
        ["keepalive", _, id] => {
            let status = leases.keep_alive(lease(id)).await?;
            Ok(format!("{} s left", status.remaining.as_secs_f64().round()))
        }
        ["revoke", _, id] => {
            let done = leases.revoke(lease(id)).await?;
            Ok(format!("{} keys removed @rev {}", done.deleted, done.revision))
        }
        ["lease", _, id] => {
            let status = leases.get(lease(id)).await?;
            let keys = leases.keys(lease(id), None, 10).await?;
            let keys: Vec<_> = keys.iter().map(|key| key.escape_ascii().to_string()).collect();
            let (ttl, left) = (status.ttl.as_secs(), status.remaining.as_secs_f64().round());
            Ok(format!("{left} of {ttl} s left, keys: {}", keys.join(" ")))
        }
        _ => panic!("unknown command: {words:?}"),
    }
}
