//! Reads and writes over `/v1`.

use super::Check;
use super::http::{Answer, Call, HttpPool, encoded};
use crate::ensure;
use bytes::Bytes;
use futures_util::stream::{self, TryStreamExt};
use hyper::Method;
use serde_json::{Value, json};
use std::net::SocketAddr;
use std::time::{Duration, Instant};

/// How long a write is repeated until it is acknowledged.
const RETRY_MAX: Duration = Duration::from_mins(1);
/// The pause between two attempts.
const PAUSE: Duration = Duration::from_millis(20);
/// The puts in one transaction of [`HttpPool::fill`].
const FILL_PUTS: u32 = 128;
/// The transactions that [`HttpPool::fill`] has in flight.
const FILL_CONCURRENCY: usize = 12;

/// Returns the path of a key.
pub fn kv_path(key: &str) -> String {
    format!("/v1/kv/{}", encoded(key))
}

/// Returns the request that puts a key.
pub fn put(key: &str, value: impl Into<Bytes>) -> Call {
    Call::new(Method::PUT, kv_path(key)).body(value)
}

/// Returns the request that deletes a key.
pub fn delete(key: &str) -> Call {
    Call::new(Method::DELETE, kv_path(key))
}

/// Returns the request that commits the transaction `body`.
pub fn txn(body: &Value) -> Call {
    Call::json(Method::POST, "/v1/txn", body)
}

/// Returns the revision in the body of an acknowledged write.
pub fn revision(answer: &Answer) -> Check<u64> {
    let body = answer.try_json()?;
    body["revision"].as_u64().ok_or_else(|| format!("no revision in {body}"))
}

/// Returns the revision in an answer's `ETag`.
pub fn etag(answer: &Answer) -> Check<u64> {
    let tag = answer.header("etag");
    let number = tag.and_then(|tag| tag.strip_prefix('"')?.strip_suffix('"')?.parse().ok());
    number.ok_or_else(|| format!("the ETag {tag:?} is not a revision"))
}

/// Returns whether a write is acknowledged.
pub fn is_done(answer: &Answer) -> bool {
    matches!(answer.status, 200 | 201)
}

impl HttpPool {
    /// Returns the revision and the value of a key, if it exists.
    pub async fn read(&self, node: SocketAddr, key: &str) -> Check<Option<(u64, Bytes)>> {
        let answer = self.send(node, Call::new(Method::GET, kv_path(key))).await?;
        if answer.status == 404 && answer.code() == "not_found" {
            return Ok(None);
        }
        ensure!(answer.status == 200, "GET of {key:?}: {}", answer.brief());
        Ok(Some((etag(&answer)?, answer.body)))
    }

    /// Sends a write once. Returns an error unless it is acknowledged.
    pub async fn write(&self, node: SocketAddr, write: &Call) -> Check<Answer> {
        let answer = self.send(node, write.clone()).await?;
        ensure!(is_done(&answer), "{} {}: {}", write.method, write.path, answer.brief());
        Ok(answer)
    }

    /// Sends a write with an idempotency key until it is acknowledged. The first attempt goes to
    /// the node at index `first`, and each later one to the next node.
    pub async fn retry(
        &self,
        nodes: &[SocketAddr],
        first: usize,
        write: &Call,
        idempotency_key: &str,
    ) -> Check<Answer> {
        self.repeat(nodes, first, &write.clone().header("idempotency-key", idempotency_key)).await
    }

    /// Like [`retry`](Self::retry), for a write that may be applied more than once.
    pub async fn repeat(&self, nodes: &[SocketAddr], first: usize, write: &Call) -> Check<Answer> {
        let what = format!("{} {}", write.method, write.path);

        let begun = Instant::now();
        let mut reason = String::new();
        for at in first.. {
            match self.send(nodes[at % nodes.len()], write.clone()).await {
                Ok(answer) if is_done(&answer) => return Ok(answer),
                Ok(answer) => {
                    reason = answer.brief();
                    let retryable = matches!(answer.status, 429 | 503 | 504);
                    ensure!(retryable, "{what}: {reason}");
                }
                Err(error) => reason = error.reason,
            }

            if begun.elapsed() > RETRY_MAX {
                break;
            }
            tokio::time::sleep(PAUSE).await;
        }
        Err(format!("{what}: not acknowledged within {} s; {reason}", RETRY_MAX.as_secs()))
    }

    /// Puts `pairs` keys in transactions, spread over all nodes. `pair` returns the key and the
    /// value for a number.
    pub async fn fill(
        &self,
        nodes: &[SocketAddr],
        pairs: u32,
        pair: impl Fn(u32) -> (String, String),
    ) -> Check {
        let batches = (0..pairs.div_ceil(FILL_PUTS)).map(Ok::<_, String>);
        stream::iter(batches)
            .try_for_each_concurrent(FILL_CONCURRENCY, async |batch| {
                let numbers = batch * FILL_PUTS..((batch + 1) * FILL_PUTS).min(pairs);
                let puts = numbers.map(|number| {
                    let (key, value) = pair(number);
                    json!({"put": {"value": value, "key": key}})
                });
                let txn = txn(&json!({"success": puts.collect::<Vec<_>>()}));

                let answer = self.write(nodes[batch as usize % nodes.len()], &txn).await?;
                ensure!(answer.try_json()?["succeeded"] == true, "filling: {}", answer.brief());
                Ok(())
            })
            .await
    }
}
