//! Hashes and verifies passwords, with bounded work.
//!
//! A hash is in the PHC string format: argon2id with the parameters of OWASP, which take 19 MiB and some
//! 20 ms. A user who comes from etcd has a bcrypt hash until the first sign-in. Guarantees:
//!
//! * One hash is computed at a time, on a thread that may block. Attempts wait for that, and addresses take turns.
//!   Only an address whose last password was correct has a turn of its own. Those whose last one was wrong share one,
//!   and so do all others.
//! * After a wrong password, the next attempt of that address for that user waits [`FAILURE_PAUSE`]. So nobody guesses
//!   fast, and whoever tries does not keep others from signing in.
//! * An unknown user takes as long as a wrong password of a user with an argon2id hash.

use crate::net::{Turns, network};
use crate::wire::problem::Problem;
use argon2::{Argon2, PasswordHasher, PasswordVerifier};
use rand::RngExt;
use std::collections::HashMap;
use std::net::IpAddr;
use std::sync::{Arc, LazyLock};
use std::time::Duration;
use tokio::sync::{Mutex, OwnedMutexGuard};
use tokio::task::spawn_blocking;
use tokio::time::{sleep, timeout};

/// The longest password, in bytes.
const BYTES_MAX: usize = 1024;

/// How long an attempt waits for its turn. The budget of strangers bounds how many do.
const QUEUE_TIMEOUT: Duration = Duration::from_secs(15);
const FAILURE_PAUSE: Duration = Duration::from_millis(250);
/// How many addresses are remembered, of those whose last password was correct and of the others.
const ADDRESSES_MAX: usize = 10_000;

/// Whether the last password from each address was correct.
type Outcomes = Arc<parking_lot::Mutex<HashMap<IpAddr, bool>>>;

/// Compared with the password of an unknown user.
static NOBODY: LazyLock<String> = LazyLock::new(|| hash(b"nobody"));

/// Checks passwords for clients.
#[derive(Debug, Default)]
pub(crate) struct Passwords {
    /// Its holder may compute a hash.
    hasher: Arc<Mutex<()>>,
    addresses: Turns<IpAddr>,
    outcomes: Outcomes,
    /// The turn of the addresses whose last password was wrong.
    suspects: Arc<Mutex<()>>,
    /// The turn of the addresses without an outcome.
    newcomers: Arc<Mutex<()>>,
    /// By address and user.
    attempts: Turns<(IpAddr, String)>,
}

/// The right to check one password.
pub(crate) struct Turn {
    hashing: Vec<OwnedMutexGuard<()>>,
    attempt: OwnedMutexGuard<()>,
    address: IpAddr,
    outcomes: Outcomes,
}

impl Turn {
    /// Returns `hash` if `password` belongs to it. `None` is the hash of an unknown user, or one without a password.
    pub(crate) async fn verify(self, password: String, hash: Option<String>) -> Option<String> {
        let Self { hashing, attempt, address, outcomes } = self;
        // A task of its own: a client that disconnects must not end its turn early.
        let checking = tokio::spawn(async move {
            let check = move || {
                let matches = verify(password.as_bytes(), hash.as_deref().unwrap_or(&NOBODY));
                hash.filter(|_| matches)
            };
            let matched = spawn_blocking(check).await.ok()?;
            remember(&outcomes, address, matched.is_some());
            drop(hashing);
            if matched.is_none() {
                sleep(FAILURE_PAUSE).await;
            }
            drop(attempt);
            matched
        });
        checking.await.ok()?
    }
}

impl Passwords {
    /// Waits until a password for `user` from `address` can be checked. Cancel safe.
    pub(crate) async fn turn(&self, address: IpAddr, user: &str) -> Result<Turn, Problem> {
        let address = network(address);
        let waiting = async {
            let attempt = self.attempts.take((address, user.into())).await;
            let mut hashing = vec![self.addresses.take(address).await];
            let outcome = self.outcomes.lock().get(&address).copied();
            match outcome {
                Some(true) => {}
                Some(false) => hashing.push(self.suspects.clone().lock_owned().await),
                None => hashing.push(self.newcomers.clone().lock_owned().await),
            }
            hashing.push(self.hasher.clone().lock_owned().await);
            Turn { hashing, attempt, address, outcomes: self.outcomes.clone() }
        };
        let overloaded = |_| Problem::overloaded("too many sign-in attempts; retry shortly");
        timeout(QUEUE_TIMEOUT, waiting).await.map_err(overloaded)
    }

    /// Returns the hash of a new password, or why it is rejected. It must have `characters_min`.
    pub(crate) async fn hash(
        &self,
        password: String,
        characters_min: usize,
    ) -> Result<String, String> {
        if password.chars().count() < characters_min || password.len() > BYTES_MAX {
            return Err(format!(
                "a password must have at least {characters_min} characters and at most {BYTES_MAX} bytes"
            ));
        }
        let hashing = self.hasher.clone().lock_owned().await;
        let compute = move || {
            let _hashing = hashing;
            hash(password.as_bytes())
        };
        spawn_blocking(compute).await.map_err(|error| format!("cannot hash the password: {error}"))
    }
}

fn remember(outcomes: &Outcomes, address: IpAddr, is_correct: bool) {
    let mut outcomes = outcomes.lock();
    if outcomes.values().filter(|known| **known == is_correct).count() >= ADDRESSES_MAX {
        outcomes.retain(|_, known| *known != is_correct);
    }
    outcomes.insert(address, is_correct);
}

fn hash(password: &[u8]) -> String {
    let salt: [u8; 16] = rand::rng().random();
    let hash = Argon2::default().hash_password_with_salt(password, &salt);
    hash.expect("the salt and the default parameters are valid").to_string()
}

/// Reports whether `hash` is one of bcrypt, which only a migration stores.
pub(crate) fn is_imported(hash: &str) -> bool {
    hash.starts_with("$2")
}

/// Reports whether `password` belongs to `hash`. A hash that cannot be parsed belongs to none.
fn verify(password: &[u8], hash: &str) -> bool {
    if is_imported(hash) {
        return bcrypt::verify(password, hash).unwrap_or(false);
    }
    Argon2::default().verify_password(password, hash).is_ok()
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used, reason = "tests")]
    use super::*;

    #[test]
    fn a_password_belongs_to_its_hash_only() {
        let stored = hash(b"correct horse");
        assert!(stored.starts_with("$argon2id$v=19$m=19456,t=2,p=1$"), "{stored}");
        assert!(verify(b"correct horse", &stored));
        assert!(!verify(b"correct hors", &stored) && !verify(b"", &stored));
        assert_ne!(hash(b"correct horse"), stored, "each hash has its own salt");
        for broken in ["", "x", "$argon2id$v=19$m=1,t=1,p=1$$", "$argon2id$v=19$$$", &stored[..60]]
        {
            assert!(!verify(b"correct horse", broken), "{broken}");
        }
        // Of the reference implementation.
        let known =
            "$argon2id$v=19$m=256,t=2,p=1$c29tZXNhbHQ$nf65EOgLrQMR/uIPnA4rEsF5h7TKyQwu9U1bMCHGi/4";
        assert!(verify(b"password", known));
    }

    #[tokio::test(start_paused = true)]
    async fn wrong_passwords_delay_only_their_own_address_and_user() {
        let (passwords, stored) = (Passwords::default(), hash(b"right"));
        let begun = tokio::time::Instant::now();
        let attempt = async |last: u8, user, password: &str| {
            let turn = passwords.turn([10, 0, 0, last].into(), user).await.unwrap();
            let hash = (user != "nobody").then(|| stored.clone());
            (turn.verify(password.into(), hash).await.is_some(), begun.elapsed())
        };
        let attempts = tokio::join!(
            biased;
            attempt(1, "ada", "wrong"),
            attempt(1, "ada", "wrong"),
            attempt(1, "nobody", "nobody"),
            attempt(1, "bob", "right"),
            attempt(2, "ada", "right"),
        );
        let (wrong, right) = (|pauses| (false, FAILURE_PAUSE * pauses), (true, Duration::ZERO));
        assert_eq!(attempts, (wrong(1), wrong(2), wrong(1), right, right));
    }
}
