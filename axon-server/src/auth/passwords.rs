//! Hashes and verifies passwords, with bounded work.
//!
//! A hash is in the PHC string format: argon2id with the parameters of OWASP, which take 19 MiB and
//! some 20 ms. A user who was migrated from etcd has a bcrypt hash until it
//! [can be replaced](should_rehash). Guarantees:
//!
//! * One hash is computed at a time, on a thread that may block. Addresses are served round-robin,
//!   but only one whose last password was correct has a queue of its own. Those whose last password
//!   was wrong share one queue, and so do all unknown ones. So guessing does not keep users from
//!   signing in.
//! * After a wrong password, the next attempt of that address for that user waits
//!   [`FAILURE_PAUSE`].
//! * The empty password matches no hash. etcd allows it, for users who have a certificate.
//! * No password matches a hash that is [too costly](is_too_costly), however it was stored.
//! * An unknown user takes as long as a wrong password of a user with an argon2id hash.

use crate::net::network;
use crate::wire::migration::BCRYPT_COST_MAX;
use crate::wire::problem::Problem;
use argon2::{Argon2, Params, PasswordHash, PasswordHasher, PasswordVerifier};
use axon_core::serve::{KeyedGuard, KeyedMutex};
use rand::RngExt;
use std::collections::HashSet;
use std::net::IpAddr;
use std::sync::{Arc, LazyLock};
use std::time::Duration;
use tokio::sync::{Mutex, OwnedMutexGuard};
use tokio::task::spawn_blocking;
use tokio::time::{sleep, timeout};

/// The longest password, in bytes.
const BYTES_MAX: usize = 1024;
/// How many bytes of a password bcrypt reads.
const BCRYPT_BYTES_MAX: usize = 72;
/// The limit for the memory of an argon2 hash multiplied by its passes, in KiB. Axon's own hashes
/// take 38 MiB.
const ARGON2_WORK_MAX: u64 = 256 << 10;

/// How long an attempt waits for a permit. The small budget for callers without credentials bounds
/// how many wait.
const QUEUE_TIMEOUT: Duration = Duration::from_secs(15);
const FAILURE_PAUSE: Duration = Duration::from_millis(250);
/// How many addresses each set of [`Outcomes`] holds.
const ADDRESSES_MAX: usize = 10_000;

/// The hash that the password of an unknown user is compared with, so that it takes as long.
static DUMMY_HASH: LazyLock<String> = LazyLock::new(|| hash(b"nobody"));

/// Checks passwords for clients.
#[derive(Debug, Default)]
pub(crate) struct Passwords {
    /// Queues the attempts of each address for each user. It is held during the failure pause.
    attempts: KeyedMutex<(IpAddr, String)>,
    /// Queues the attempts of each address.
    addresses: KeyedMutex<IpAddr>,
    /// Queues the addresses whose last password was wrong.
    failed_addresses: Arc<Mutex<()>>,
    /// Queues the addresses without an outcome.
    new_addresses: Arc<Mutex<()>>,
    /// Its holder may compute a hash.
    hasher: Arc<Mutex<()>>,
    outcomes: Arc<parking_lot::Mutex<Outcomes>>,
}

/// The addresses whose last password was correct, and those whose last one was wrong.
#[derive(Debug, Default)]
struct Outcomes {
    correct: HashSet<IpAddr>,
    wrong: HashSet<IpAddr>,
}

impl Outcomes {
    fn record_correct(&mut self, address: IpAddr) {
        self.wrong.remove(&address);
        insert_bounded(&mut self.correct, address);
    }

    fn record_wrong(&mut self, address: IpAddr) {
        self.correct.remove(&address);
        insert_bounded(&mut self.wrong, address);
    }
}

/// Adds `address` to a set, which starts over when it is full.
fn insert_bounded(addresses: &mut HashSet<IpAddr>, address: IpAddr) {
    if addresses.len() >= ADDRESSES_MAX {
        addresses.clear();
    }
    addresses.insert(address);
}

/// A permit to check one password.
pub(crate) struct HashPermit {
    /// The guards that are released once the hash is computed.
    hashing: Vec<OwnedMutexGuard<()>>,
    /// Released together with `hashing`.
    first_of_address: KeyedGuard<IpAddr>,
    /// The guard that is released after the failure pause.
    attempt: KeyedGuard<(IpAddr, String)>,
    address: IpAddr,
    outcomes: Arc<parking_lot::Mutex<Outcomes>>,
}

impl HashPermit {
    /// Returns `hash` if `password` matches it. Pass `None` for an unknown user, or one without a
    /// password.
    pub(crate) async fn verify(self, password: String, hash: Option<String>) -> Option<String> {
        // A task of its own. Otherwise a client could release its guards by disconnecting, and so
        // skip the failure pause, or start another hash while this one is still computed.
        tokio::spawn(self.verify_and_release(password, hash)).await.ok()?
    }

    async fn verify_and_release(self, password: String, hash: Option<String>) -> Option<String> {
        let check = move || {
            let is_match = verify(password.as_bytes(), hash.as_deref().unwrap_or(&DUMMY_HASH));
            if is_match { hash } else { None }
        };
        let matched = spawn_blocking(check).await.ok()?;

        if matched.is_some() {
            self.outcomes.lock().record_correct(self.address);
        } else {
            self.outcomes.lock().record_wrong(self.address);
        }
        drop(self.first_of_address);
        drop(self.hashing);

        if matched.is_none() {
            sleep(FAILURE_PAUSE).await;
        }
        drop(self.attempt);
        matched
    }
}

impl Passwords {
    /// Waits until a password for `user` from `address` can be checked. Cancel safe.
    pub(crate) async fn acquire(&self, address: IpAddr, user: &str) -> Result<HashPermit, Problem> {
        let address = network(address);

        // Each queue lets one attempt into the next, wider one. So however many attempts an address
        // makes, only one of them is ahead of those of other addresses.
        let waiting = async {
            let attempt = self.attempts.lock((address, user.into())).await;
            let first_of_address = self.addresses.lock(address).await;
            let mut hashing = Vec::new();
            if let Some(queue) = self.shared_queue(address) {
                hashing.push(queue.lock_owned().await);
            }
            hashing.push(self.hasher.clone().lock_owned().await);
            HashPermit {
                hashing,
                first_of_address,
                attempt,
                address,
                outcomes: self.outcomes.clone(),
            }
        };

        let overloaded = |_| Problem::overloaded("too many sign-in attempts; retry shortly");
        timeout(QUEUE_TIMEOUT, waiting).await.map_err(overloaded)
    }

    /// Returns the queue that `address` shares with others; `None` if it has a queue of its own.
    fn shared_queue(&self, address: IpAddr) -> Option<Arc<Mutex<()>>> {
        let outcomes = self.outcomes.lock();
        if outcomes.correct.contains(&address) {
            None
        } else if outcomes.wrong.contains(&address) {
            Some(self.failed_addresses.clone())
        } else {
            Some(self.new_addresses.clone())
        }
    }

    /// Reports whether `password` matches `hash`, for a caller that is trusted not to guess.
    pub(crate) async fn matches(&self, password: String, hash: String) -> bool {
        let hashing = self.hasher.clone().lock_owned().await;
        let check = move || {
            let _hashing = hashing;
            verify(password.as_bytes(), &hash)
        };
        spawn_blocking(check).await.unwrap_or(false)
    }

    /// Returns the hash of a new password, or why it is rejected: it must have at least
    /// `characters_min` characters.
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

        // The guard moves to the thread, which goes on even if this future is dropped.
        let hashing = self.hasher.clone().lock_owned().await;
        let compute = move || {
            let _hashing = hashing;
            hash(password.as_bytes())
        };
        spawn_blocking(compute).await.map_err(|error| format!("cannot hash the password: {error}"))
    }
}

fn hash(password: &[u8]) -> String {
    let salt: [u8; 16] = rand::rng().random();
    let hash = Argon2::default().hash_password_with_salt(password, &salt);
    hash.expect("the salt and the default parameters are valid").to_string()
}

/// Reports whether `hash` is one of bcrypt, which only a migration stores.
fn is_imported(hash: &str) -> bool {
    hash.starts_with("$2")
}

/// Reports whether `hash`, which `password` has matched, should be replaced by a new hash of it.
///
/// bcrypt reads 72 bytes of an endless repetition of the password and a NUL. A password that fills
/// these bytes, or contains a NUL, may therefore differ from the one that the user has set, and its
/// new hash would lock the user out.
pub(crate) fn should_rehash(password: &str, hash: &str) -> bool {
    is_imported(hash) && password.len() < BCRYPT_BYTES_MAX && !password.contains('\0')
}

/// Reports whether verifying `hash` would hold up all sign-ins, or exhaust the memory. A backup can
/// contain any hash, and a service that embeds Axon can store any.
pub(crate) fn is_too_costly(hash: &str) -> bool {
    if let Ok(parts) = hash.parse::<bcrypt::HashParts>() {
        return parts.get_cost() > BCRYPT_COST_MAX;
    }

    let Ok(parsed) = PasswordHash::new(hash) else { return false };
    let Ok(params) = Params::try_from(&parsed) else { return false };
    u64::from(params.m_cost()) * u64::from(params.t_cost()) > ARGON2_WORK_MAX
}

/// Reports whether `password` matches `hash`. Nothing matches a hash that cannot be parsed.
fn verify(password: &[u8], hash: &str) -> bool {
    if password.is_empty() || is_too_costly(hash) {
        return false;
    }

    if is_imported(hash) {
        // bcrypt repeats a password with a NUL after it, so NULs match the empty password's hash.
        return bcrypt::verify(password, hash).unwrap_or(false) && password[0] != 0;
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

    #[test]
    fn nothing_matches_the_hash_of_an_empty_password() {
        let imported = bcrypt::hash_with_salt("", 4, [7; 16]).unwrap().to_string();
        for password in [String::new(), "\0".into(), "\0".repeat(72) + "ignored"] {
            assert!(bcrypt::verify(&password, &imported).unwrap(), "{password:?}");
            assert!(!verify(password.as_bytes(), &imported), "{password:?}");
        }
        assert!(!verify(b"", &hash(b"")));
    }

    #[test]
    fn nothing_matches_a_hash_that_is_too_costly_to_verify() {
        // Both are hashes of this password, with parameters just above the limits.
        for hash in [
            "$2b$15$tiv7UCt.Sud40w2VClVLRuL/G8DjzkIcSUxuLS40Uw9hj6mLHUxcC",
            "$argon2id$v=19$m=65536,t=5,p=1$c29tZXNhbHQ$rdwuTjzO7Jkls6l9xMx4ig",
        ] {
            assert!(!verify(b"password", hash), "{hash}");
        }
    }

    #[tokio::test(start_paused = true)]
    async fn correct_passwords_are_queued_fairly_among_wrong_ones() {
        const CORRECT: u8 = 1;
        let address = |last: u8| IpAddr::from([10, 0, 0, last]);

        // The addresses from 10 on are new.
        let passwords = Passwords::default();
        passwords.outcomes.lock().record_correct(address(CORRECT));
        for last in 2..10 {
            passwords.outcomes.lock().record_wrong(address(last));
        }

        let served = parking_lot::Mutex::new(Vec::new());
        let attempt = async |last: u8| {
            let _permit = passwords.acquire(address(last), "ada").await.unwrap();
            served.lock().push(last);
            sleep(Duration::from_millis(20)).await;
        };
        futures_util::future::join_all((2..20).chain([CORRECT]).map(attempt)).await;

        // It has arrived last, and waits for only one attempt of each shared queue.
        assert_eq!(served.lock()[..3], [2, 10, CORRECT]);
    }

    #[tokio::test(start_paused = true)]
    async fn wrong_passwords_delay_only_their_own_address_and_user() {
        let passwords = Passwords::default();
        let stored = hash(b"right");
        let begun = tokio::time::Instant::now();
        let attempt = async |last: u8, user, password: &str| {
            let permit = passwords.acquire([10, 0, 0, last].into(), user).await.unwrap();
            let hash = (user != "nobody").then(|| stored.clone());
            (permit.verify(password.into(), hash).await.is_some(), begun.elapsed())
        };

        let attempts = tokio::join!(
            biased;
            attempt(1, "ada", "wrong"),
            attempt(1, "ada", "wrong"),
            attempt(1, "nobody", "nobody"),
            attempt(1, "bob", "right"),
            attempt(2, "ada", "right"),
        );

        let wrong = |pauses| (false, FAILURE_PAUSE * pauses);
        let right = (true, Duration::ZERO);
        assert_eq!(attempts, (wrong(1), wrong(2), wrong(1), right, right));
    }
}
