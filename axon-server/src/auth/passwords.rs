//! Hashes and verifies passwords, with bounded work.
//!
//! A hash is in the PHC string format: argon2id with the parameters of OWASP, which take 19 MiB and some
//! 20 ms. Guarantees:
//!
//! * One hash is computed at a time, on a thread that may block.
//! * One address can have [`ATTEMPTS_MAX`] attempts in progress, and a failed one lasts [`FAILURE_TIME`]. So
//!   nobody guesses fast, and whoever tries does not keep others from signing in.
//! * An unknown user takes as long as a wrong password.

use crate::auth::guard::equal;
use crate::wire::problem::Problem;
use argon2::{Algorithm, Argon2, Params, Version};
use axon_core::runtime;
use base64::Engine;
use base64::engine::general_purpose::STANDARD_NO_PAD;
use rand::RngExt;
use std::collections::HashMap;
use std::net::{IpAddr, Ipv6Addr};
use std::sync::{Arc, LazyLock, Mutex};
use std::time::Duration;
use tokio::sync::Semaphore;

/// The shortest password, in characters.
pub(crate) const CHARACTERS_MIN: usize = 8;
/// The longest password, in bytes.
pub(crate) const BYTES_MAX: usize = 1024;

/// Attempts in progress from all addresses.
const ALL_ATTEMPTS_MAX: usize = 64;
/// Attempts in progress from one address.
const ATTEMPTS_MAX: usize = 4;
/// The least time of an attempt that fails.
const FAILURE_TIME: Duration = Duration::from_secs(1);

const PHC_PREFIX: &str = "$argon2id$v=19$";
const HASH_BYTES: usize = 32;

/// Compared with the password of an unknown user.
static NOBODY: LazyLock<String> = LazyLock::new(|| hash(b"nobody"));

/// Checks passwords for clients.
#[derive(Debug)]
pub(crate) struct Passwords {
    /// Its permit allows to compute a hash.
    hashes: Arc<Semaphore>,
    /// The attempts in progress of each address.
    attempts: Arc<Mutex<HashMap<IpAddr, usize>>>,
}

/// An attempt in progress; ends when dropped.
struct Attempt {
    address: IpAddr,
    attempts: Arc<Mutex<HashMap<IpAddr, usize>>>,
}

impl Default for Passwords {
    fn default() -> Self {
        Self { hashes: Arc::new(Semaphore::new(1)), attempts: Arc::default() }
    }
}

impl Passwords {
    /// Reports whether `password` belongs to `hash`; `None` is an unknown user, or one without a password.
    pub(crate) async fn verify(
        &self,
        address: IpAddr,
        password: Vec<u8>,
        hash: Option<String>,
    ) -> Result<bool, Problem> {
        let attempt = self.begin(address)?;
        let hashes = self.hashes.clone();
        // A task of its own: a client that disconnects must not end its attempt early.
        let checking = tokio::spawn(async move {
            let begun = runtime::now();
            let matches = compute(&hashes, move || {
                verify(&password, hash.as_deref().unwrap_or(&NOBODY)) && hash.is_some()
            });
            let matches = matches.await;
            if !matches {
                tokio::time::sleep(FAILURE_TIME.saturating_sub(begun.elapsed())).await;
            }
            drop(attempt);
            matches
        });
        Ok(checking.await.unwrap_or(false))
    }

    /// Returns the hash of a new password, or why it is rejected.
    pub(crate) async fn hash(&self, password: String) -> Result<String, String> {
        if password.chars().count() < CHARACTERS_MIN || password.len() > BYTES_MAX {
            return Err(format!(
                "a password has at least {CHARACTERS_MIN} characters and at most {BYTES_MAX} bytes"
            ));
        }
        Ok(compute(&self.hashes, move || hash(password.as_bytes())).await)
    }

    fn begin(&self, address: IpAddr) -> Result<Attempt, Problem> {
        let address = network(address);
        let mut attempts = runtime::lock(&self.attempts);
        let all: usize = attempts.values().sum();
        let own = attempts.get(&address).copied().unwrap_or_default();
        if own >= ATTEMPTS_MAX || all >= ALL_ATTEMPTS_MAX {
            return Err(Problem::overloaded("too many attempts to sign in; retry shortly"));
        }
        attempts.insert(address, own + 1);
        Ok(Attempt { address, attempts: self.attempts.clone() })
    }
}

impl Drop for Attempt {
    fn drop(&mut self) {
        let mut attempts = runtime::lock(&self.attempts);
        if let Some(own) = attempts.get_mut(&self.address) {
            *own -= 1;
            if *own == 0 {
                attempts.remove(&self.address);
            }
        }
    }
}

async fn compute<T: Send + 'static>(
    hashes: &Arc<Semaphore>,
    work: impl FnOnce() -> T + Send + 'static,
) -> T {
    let permit = hashes.clone().acquire_owned().await;
    let work = move || {
        let result = work();
        drop(permit);
        result
    };
    runtime::blocking(work).await
}

/// Returns the address that stands for all addresses of one client: IPv6 networks have 64 bits.
pub(crate) fn network(address: IpAddr) -> IpAddr {
    match address.to_canonical() {
        IpAddr::V6(address) => {
            IpAddr::V6(Ipv6Addr::from_bits(address.to_bits() & !u128::from(u64::MAX)))
        }
        address @ IpAddr::V4(_) => address,
    }
}

fn hash(password: &[u8]) -> String {
    let salt: [u8; 16] = rand::rng().random();
    let params = Params::DEFAULT;
    let costs = format!("m={},t={},p={}", params.m_cost(), params.t_cost(), params.p_cost());
    let hash = derive(password, &salt, params).expect("the default parameters are valid");
    let (salt, hash) = (STANDARD_NO_PAD.encode(salt), STANDARD_NO_PAD.encode(hash));
    format!("{PHC_PREFIX}{costs}${salt}${hash}")
}

/// Reports whether `password` belongs to `hash`. A hash that cannot be parsed belongs to none.
fn verify(password: &[u8], hash: &str) -> bool {
    let verify = || {
        let mut fields = hash.strip_prefix(PHC_PREFIX)?.split('$');
        let costs = fields.next()?.split(',').zip(["m=", "t=", "p="]);
        let costs = costs.map(|(cost, name)| cost.strip_prefix(name)?.parse().ok());
        let [memory, time, lanes] = costs.collect::<Option<Vec<u32>>>()?[..] else { return None };
        let params = Params::new(memory, time, lanes, Some(HASH_BYTES)).ok()?;
        let salt = STANDARD_NO_PAD.decode(fields.next()?).ok()?;
        let expected = STANDARD_NO_PAD.decode(fields.next()?).ok()?;
        Some(equal(&derive(password, &salt, params)?, &expected))
    };
    verify().unwrap_or(false)
}

fn derive(password: &[u8], salt: &[u8], params: Params) -> Option<[u8; HASH_BYTES]> {
    let mut out = [0; HASH_BYTES];
    let argon2 = Argon2::new(Algorithm::Argon2id, Version::V0x13, params);
    argon2.hash_password_into(password, salt, &mut out).ok()?;
    Some(out)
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
    async fn wrong_passwords_from_one_address_do_not_stop_others() {
        let passwords = Passwords::default();
        let [stranger, operator] = [1, 2].map(|last| IpAddr::from([10, 0, 0, last]));
        let _attempts: Vec<_> = (0..ATTEMPTS_MAX).map(|_| passwords.begin(stranger)).collect();
        assert!(passwords.begin(stranger).is_err());
        let stored = Some(hash(b"right"));
        assert!(passwords.verify(operator, b"right".into(), stored.clone()).await.unwrap());
        let begun = runtime::now();
        assert!(!passwords.verify(operator, b"wrong".into(), stored).await.unwrap());
        assert!(!passwords.verify(operator, b"right".into(), None).await.unwrap());
        assert!(begun.elapsed() >= FAILURE_TIME * 19 / 10);
        assert_eq!(runtime::lock(&passwords.attempts).len(), 1, "ended attempts are forgotten");
    }

    #[test]
    fn an_ipv6_network_counts_as_one_address() {
        let network = |text: &str| network(text.parse().unwrap());
        assert_eq!(network("2001:db8::1"), network("2001:db8::ffff:1"));
        assert_ne!(network("2001:db8:0:1::1"), network("2001:db8::1"));
        assert_eq!(network("::ffff:10.0.0.1"), network("10.0.0.1"));
    }
}
