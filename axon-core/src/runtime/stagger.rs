//! Tries several addresses without waiting for a silent one, as in Happy Eyeballs (RFC 8305,
//! section 5).

use futures_util::StreamExt;
use futures_util::stream::FuturesUnordered;
use std::time::Duration;

/// How long an attempt runs alone on a fast network.
pub const STAGGER: Duration = Duration::from_millis(250);

/// Runs `attempts` in their order, and returns the first success. The next attempt starts as soon
/// as one has failed, or after `stagger`. Those that are still running at the end are dropped.
///
/// # Errors
/// The errors of all attempts, in the order in which they occurred.
pub async fn first_success<T, E>(
    attempts: Vec<impl Future<Output = Result<T, E>>>,
    stagger: Duration,
) -> Result<T, Vec<E>> {
    let mut untried = attempts.into_iter();
    let mut running = FuturesUnordered::new();
    let mut errors = Vec::new();

    loop {
        running.extend(untried.next());

        let finished = match untried.len() {
            0 => Ok(running.next().await),
            _ => tokio::time::timeout(stagger, running.next()).await,
        };
        match finished {
            Ok(Some(Ok(value))) => return Ok(value),
            Ok(Some(Err(error))) => errors.push(error),
            Ok(None) => return Err(errors),
            Err(_) => {}
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::runtime;

    #[tokio::test(start_paused = true)]
    async fn a_slow_attempt_delays_the_next_one_only_briefly_and_may_still_win() {
        // How many milliseconds each attempt takes, and its result.
        for (attempts, expected, millis) in [
            (vec![(5_000, Err(1)), (10, Ok(2))], Ok(2), 260),
            (vec![(10, Err(1)), (10, Ok(2))], Ok(2), 20),
            (vec![(300, Ok(1)), (300, Ok(2))], Ok(1), 300),
            (vec![(5_000, Err(1)), (10, Err(2))], Err(vec![2, 1]), 5_000),
            (vec![], Err(vec![]), 0),
        ] {
            let begun = runtime::now();
            let attempts = attempts.into_iter().map(async |(millis, result)| {
                tokio::time::sleep(Duration::from_millis(millis)).await;
                result
            });

            assert_eq!(first_success(attempts.collect(), STAGGER).await, expected);
            assert_eq!(begun.elapsed().as_millis(), millis);
        }
    }
}
