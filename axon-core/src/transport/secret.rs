//! The shared secret from which the members of a cluster derive their keys.
//!
//! Whoever has the secret is trusted like a member. Each replica derives the same keys from it, so
//! no key is ever sent or stored.
//!
//! * The secret itself is neither shown nor kept: a [`Secret`] holds what was derived from it.
//! * Keys for different purposes are independent of each other.
//! * To rotate the secret of a running cluster, its members accept two of them for a while.
//! * A node that must not have the secret gets a [`Certificate`] for a key of its own.
//!
//! Everyone who can connect to a replica can see its public key, and run an offline dictionary
//! attack. Each attempt costs [`STRETCH_ROUNDS`] hashes, and secrets that are obviously not random
//! are rejected. Use 32 random bytes.

use super::certificate::{AuthorityKey, Certificate, Subject};
use crate::error::ConfigError;
use crate::input::secret::SecretFile;
use crate::runtime::codec;
use ring::rand::SystemRandom;
use ring::signature::{
    ECDSA_P256_SHA256_ASN1_SIGNING, ED25519, EcdsaKeyPair, Ed25519KeyPair, KeyPair,
    UnparsedPublicKey,
};
use ring::{hmac, pbkdf2};
use std::collections::BTreeSet;
use std::fmt;
use std::num::NonZeroU32;

/// The PBKDF2 iterations: tens of milliseconds, spent once when a replica starts.
const STRETCH_ROUNDS: NonZeroU32 =
    NonZeroU32::new(100_000).expect("the number of rounds is not zero");
/// The fewest distinct differences between adjacent bytes of a secret. Sixteen random digits have
/// about twelve; a run of equal or consecutive characters has one.
const STEPS_MIN: usize = 6;
/// A new secret would cut a member off from its cluster.
const ADVICE: &str =
    "copy it from another member. Only for a new cluster, generate one with openssl rand -hex 32";
/// The derivation label of the key that peers present, and that signs certificates.
const PEERS: &str = "axon peers";
/// The PKCS #8 prefix of a 32-byte private key (RFC 8410).
const ED25519_PREFIX: [u8; 16] =
    [0x30, 0x2e, 2, 1, 0, 0x30, 5, 6, 3, 0x2b, 0x65, 0x70, 4, 0x22, 4, 0x20];

/// What a replica authenticates with: the cluster's secret, or its own key with a certificate.
#[derive(Clone, PartialEq, Eq)]
pub struct Secret(SecretKind);

#[derive(Clone, PartialEq, Eq)]
enum SecretKind {
    /// The cluster's secret, then another one that is accepted during a rotation.
    Shared(Vec<[u8; 32]>),
    Certified {
        private_key: Vec<u8>,
        certificate: Box<Certificate>,
    },
}

impl Secret {
    /// The shortest secret, in bytes.
    pub const BYTES_MIN: usize = 16;
    /// The longest secret, in bytes.
    pub const BYTES_MAX: usize = 1024;

    /// Creates a secret from a line of text, such as `openssl rand -hex 32` prints.
    ///
    /// A further line `accept: OTHER` names a second secret, which the replica accepts but does not
    /// use. So a running cluster gets a new secret in three steps, each on all members: accept the
    /// new one, swap the two, remove the old one.
    ///
    /// # Errors
    /// If a secret is too short, too long or follows a pattern. If `text` has any other line, a
    /// byte-order mark, or quotes, spaces or a comment around a secret.
    ///
    /// ```
    /// use axon_core::config::Secret;
    ///
    /// assert!(Secret::new("86a3f7d0c1e95b24").is_ok());
    /// assert!(Secret::new("86a3f7d0c1e95b24\naccept: d1e0937ab5c2f846").is_ok());
    /// assert!(Secret::new("Production cluster\n86a3f7d0c1e95b24").is_err());
    /// assert!(Secret::new("too short").is_err());
    /// assert!(Secret::new("aaaaaaaaaaaaaaaa").is_err());
    /// ```
    pub fn new(text: impl AsRef<[u8]>) -> Result<Self, ConfigError> {
        let invalid = |reason: String| ConfigError::new("secret", reason);
        if text.as_ref().trim_ascii().is_empty() {
            return Err(invalid(format!("is empty: {ADVICE}")));
        }

        // Earlier releases derived their keys from what is refused here. Leaving it out in silence
        // would give an upgraded member other keys than its peers.
        let SecretFile { current, accepted } =
            SecretFile::parse(text.as_ref()).map_err(|reason| {
                invalid(format!(
                    "{reason}. If Axon 0.3 or earlier has run with this text, follow the changelog"
                ))
            })?;

        let secrets = std::iter::once(current).chain(accepted);
        secrets.clone().try_for_each(check).map_err(invalid)?;
        Ok(Self(SecretKind::Shared(secrets.map(stretch).collect())))
    }

    /// Uses a node's own key (PKCS #8, on the curve P-256) instead of the cluster's secret.
    /// `Cluster::issue_certificate` returns the certificate.
    ///
    /// # Errors
    /// If the certificate is damaged, or for another key.
    pub fn certified(private_key: &[u8], certificate: Certificate) -> Result<Self, ConfigError> {
        let algorithm = &ECDSA_P256_SHA256_ASN1_SIGNING;
        let key = EcdsaKeyPair::from_pkcs8(algorithm, private_key, &SystemRandom::new());

        // The certificate has the key in DER, which ends with the bare key that ring returns.
        let is_for_key =
            key.is_ok_and(|key| certificate.public_key().ends_with(key.public_key().as_ref()));
        if !is_for_key || signer(&certificate).is_none() {
            let reason = "the certificate is invalid, or does not match the private key";
            return Err(ConfigError::new("secret", reason));
        }

        Ok(Self(SecretKind::Certified {
            private_key: private_key.into(),
            certificate: certificate.into(),
        }))
    }

    /// Returns what replicas without a secret use. Everybody knows it.
    pub(crate) fn public() -> Self {
        Self(SecretKind::Shared(vec![[0; 32]]))
    }

    /// Returns the keys for `purpose`: the one to use, and the others to accept. A
    /// [`certified`](Self::certified) node has none.
    #[must_use]
    pub fn keys(&self, purpose: &str) -> Vec<[u8; 32]> {
        let derive = |from: &[u8; 32]| {
            let tag = hmac::sign(&hmac::Key::new(hmac::HMAC_SHA256, from), purpose.as_bytes());
            tag.as_ref().try_into().expect("SHA-256 has 32 bytes")
        };

        match &self.0 {
            SecretKind::Shared(secrets) => secrets.iter().map(derive).collect(),
            SecretKind::Certified { .. } => Vec::new(),
        }
    }

    pub(crate) fn certificate(&self) -> Option<&Certificate> {
        match &self.0 {
            SecretKind::Shared(_) => None,
            SecretKind::Certified { certificate, .. } => Some(certificate),
        }
    }

    /// Returns the key that this replica proves to its peers, in PKCS #8.
    pub(crate) fn private_key(&self) -> Vec<u8> {
        match &self.0 {
            SecretKind::Shared(_) => [&ED25519_PREFIX[..], &self.keys(PEERS)[0]].concat(),
            SecretKind::Certified { private_key, .. } => private_key.clone(),
        }
    }

    /// Returns the accepted public keys: one for each accepted secret. A peer presents one of them,
    /// or a certificate that one of them has signed.
    pub(crate) fn authorities(&self) -> Vec<AuthorityKey> {
        match self.certificate() {
            Some(certificate) => certificate.authorities.clone(),
            None => self.keys(PEERS).into_iter().map(public_key).collect(),
        }
    }

    /// Signs a certificate; `None` without the cluster's secret.
    pub(crate) fn sign(&self, subject: Subject) -> Option<Certificate> {
        let key = key_pair(*self.keys(PEERS).first()?);
        let authorities = self.authorities();
        let signature = key.sign(&signed_bytes(&subject, &authorities)).as_ref().to_vec();
        Some(Certificate { subject, authorities, signature })
    }
}

/// Returns the authority that has signed a certificate; `None` if the signature is wrong.
pub(crate) fn signer(certificate: &Certificate) -> Option<AuthorityKey> {
    let Certificate { subject, authorities, signature } = certificate;
    let authority = authorities.first()?;

    let key = UnparsedPublicKey::new(&ED25519, authority);
    key.verify(&signed_bytes(subject, authorities), signature).ok()?;
    Some(*authority)
}

/// Returns the bytes that the signature of a certificate covers.
fn signed_bytes(subject: &Subject, authorities: &[AuthorityKey]) -> Vec<u8> {
    // The same key signs TLS handshakes, whose messages begin with spaces. With this prefix, one
    // kind of signature cannot pass for the other.
    let mut bytes = b"axon certificate".to_vec();
    codec::encode_into(&(subject, authorities), &mut bytes);
    bytes
}

fn key_pair(seed: [u8; 32]) -> Ed25519KeyPair {
    Ed25519KeyPair::from_seed_unchecked(&seed).expect("any 32 bytes are a private key")
}

fn public_key(seed: [u8; 32]) -> AuthorityKey {
    let pair = key_pair(seed);
    pair.public_key().as_ref().try_into().expect("an Ed25519 public key has 32 bytes")
}

/// Rejects a secret that can be guessed.
fn check(line: &[u8]) -> Result<(), String> {
    let got = line.len();
    let min = Secret::BYTES_MIN;
    let max = Secret::BYTES_MAX;
    if got < min {
        return Err(format!("is {got} bytes long, but must be at least {min}: {ADVICE}"));
    }
    if got > max {
        return Err(format!(
            "is {got} bytes long, but must be at most {max}: check that this is the right file"
        ));
    }

    // Two patterns: few distinct steps, as in `abcdef`, and a part that repeats, as in `x7qx7q`.
    let steps: BTreeSet<u8> = line.windows(2).map(|pair| pair[1].wrapping_sub(pair[0])).collect();
    let is_periodic = (1..=got / 2).any(|period| line[period..] == line[..got - period]);
    if is_periodic || steps.len() < STEPS_MIN {
        return Err(format!("is easy to guess, because it follows a pattern: {ADVICE}"));
    }
    Ok(())
}

/// Derives a key from a secret, slowly on purpose.
fn stretch(line: &[u8]) -> [u8; 32] {
    let mut key = [0; 32];
    pbkdf2::derive(
        pbkdf2::PBKDF2_HMAC_SHA256,
        STRETCH_ROUNDS,
        b"axon cluster secret",
        line,
        &mut key,
    );
    key
}

impl fmt::Debug for Secret {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Secret(..)")
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used, reason = "tests")]
    use super::*;
    use base64::prelude::{BASE64_STANDARD, Engine};

    const ONE: &str = "86a3f7d0c1e95b24";
    const TWO: &str = "d1e0937ab5c2f846";

    #[test]
    fn keys_depend_on_the_secret_and_the_purpose() {
        let secret = Secret::new(ONE).unwrap();
        assert_eq!(secret.keys("a"), Secret::new(format!("{ONE}\r\n")).unwrap().keys("a"));
        assert_ne!(secret.keys("a"), secret.keys("b"));
        assert_ne!(secret.keys("a"), Secret::new(TWO).unwrap().keys("a"));
        assert_ne!(secret.keys("a"), Secret::public().keys("a"));
    }

    #[test]
    fn a_marked_secret_is_accepted_but_not_used() {
        let [one, two] = [ONE, TWO].map(|text| Secret::new(text).unwrap().keys("a")[0]);
        let both = Secret::new(format!("accept: {TWO}\n{ONE}\n")).unwrap();
        assert_eq!(both.keys("a"), [one, two]);
        assert!(Secret::new(format!("{ONE}\naccept: short")).is_err());
        assert_eq!(Secret::new(format!("{ONE}\n\n")), Secret::new(ONE));
    }

    #[test]
    fn what_surrounds_a_secret_never_becomes_a_part_of_it() {
        for (text, cause) in [
            (format!("# written by the deploy tool\n{ONE}\n"), "comment"),
            (format!("{ONE} \n"), "space"),
            (format!("\"{ONE}\""), "quotes"),
            (format!("\u{feff}{ONE}"), "byte-order mark"),
        ] {
            let reason = Secret::new(text).unwrap_err().reason;
            assert!(reason.contains(cause) && reason.contains("changelog"), "{reason}");
        }

        let in_windows_1252 = [b"# Schl\xfcssel f\xfcr Produktion\n", ONE.as_bytes()].concat();
        assert!(Secret::new(in_windows_1252).unwrap_err().reason.contains("several lines"));

        let binary = b" \xff\x03\x9ak\xd1\x17Z\xe8\x80\x05#\xb4\xc9q\x1e";
        assert!(Secret::new(binary).is_ok(), "it is not text");
    }

    #[test]
    fn rejects_what_can_be_guessed() {
        for guessable in [
            "aaaaaaaaaaaaaaaa",
            "abababababababab",
            "0123456789abcdef",
            "abcdefghijklmnop",
            "0123456789abcdef0123456789abcdef",
            "passwordpassword",
            "aaaaaaaaaaaaaaab",
            "0000000000000000000000000000000000000000",
        ] {
            let error = Secret::new(guessable).unwrap_err().to_string();
            assert!(error.contains("openssl"), "{guessable}: {error}");
            assert!(!error.contains(guessable), "the error quotes the secret");
        }

        for number in 0..2_000_u64 {
            let digits =
                format!("{:016x}", number.wrapping_add(1).wrapping_mul(0x9E37_79B9_7F4A_7C15));
            assert_eq!(check(digits.as_bytes()), Ok(()), "{digits} is random");
        }
    }

    #[test]
    fn limits_the_length_and_never_shows_the_secret() {
        let random = |length: usize| -> Vec<u8> {
            let mut state = 1_u64;
            let mut next = || {
                state = state.wrapping_mul(6_364_136_223_846_793_005).wrapping_add(1);
                b'a' + (state >> 60) as u8
            };
            (0..length).map(|_| next()).collect()
        };

        for (length, fits) in [(0, false), (15, false), (16, true), (1024, true), (1025, false)] {
            assert_eq!(Secret::new(random(length)).is_ok(), fits, "{length} bytes");
        }
        assert_eq!(format!("{:?}", Secret::new(ONE).unwrap()), "Secret(..)");
    }

    /// An invited node keeps its certificate across upgrades, so never update this one.
    #[test]
    fn a_certificate_from_the_first_release_stays_valid() {
        let encoded = "\
            Af4qnjzCYH1aYphWfYVPiTxtBP6h6VkJrd3AYsXsdlq7Z6vLWzBZMBMGByqGSM49AgEGCCqGSM49AwEH\
            A0IABGsESbRzK/c86Mv8ibiC6Zqe2+H16qAvQMBLjjAFfcvZb+u51F3M/IBDrifAucLZhRUFJd1SktFt\
            R/hqV9Bp0R0JMTI3LjAuMC4xAVgBvdkfcUShzyCaYv487S1lnWAf6L4AnP7HyMMTJ6ZiQALFJDYFRf+D\
            UnTsAcg9Wv8LfLOPtXJ8F82B0X0WqiyprzFvH3gYNb6txgFvgEmZujCwDznJWMtTYRCF8YPqNww=";
        let bytes = BASE64_STANDARD.decode(encoded).unwrap();
        let certificate = Certificate::from_bytes(&bytes).unwrap();

        assert_eq!(certificate.node_id().0, 4);
        assert_eq!(certificate.host(), "127.0.0.1");
        assert_eq!(signer(&certificate), Some(Secret::new(ONE).unwrap().authorities()[0]));
    }
}
