//! The private key of an invited node, and its successor.
//!
//! A key that has leaked must end with the secret that certified it. So with each renewal, the node
//! offers a new key, signed with its present one. The member certifies that key instead as soon as
//! another secret signs.

use crate::net::tls::PublicKey;
use crate::wire::{Base64, NextKey};
use rcgen::{KeyPair, PKCS_ECDSA_P256_SHA256, PublicKeyData, SigningKey};
use ring::signature::{ECDSA_P256_SHA256_ASN1, UnparsedPublicKey};

pub(crate) fn generate() -> Result<KeyPair, String> {
    KeyPair::generate_for(&PKCS_ECDSA_P256_SHA256)
        .map_err(|error| format!("cannot generate a private key: {error}"))
}

/// Offers `next` as the successor of `private_key`, which is in PKCS #8.
pub(crate) fn offer(private_key: &[u8], next: &KeyPair) -> Result<NextKey, String> {
    let public_key = next.subject_public_key_info();
    let signature = KeyPair::try_from(private_key)
        .and_then(|present| present.sign(&signed_bytes(&public_key)))
        .map_err(|error| format!("cannot sign with this node's key: {error}"))?;
    Ok(NextKey { public_key: Base64(public_key), signature: Base64(signature) })
}

/// Returns whether the holder of `public_key`, a `SubjectPublicKeyInfo`, has offered `next`.
pub(crate) fn is_offered_by(public_key: &[u8], next: &NextKey) -> bool {
    PublicKey::parse(public_key).is_some_and(|present| {
        let present = UnparsedPublicKey::new(&ECDSA_P256_SHA256_ASN1, present.der_bytes());
        present.verify(&signed_bytes(&next.public_key.0), &next.signature.0).is_ok()
    })
}

/// The same key signs TLS handshakes. With this prefix, one signature cannot pass for the other.
fn signed_bytes(public_key: &[u8]) -> Vec<u8> {
    [b"axon next key", public_key].concat()
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used, reason = "tests")]
    use super::*;

    #[test]
    fn only_the_holder_of_a_key_chooses_its_successor() {
        let [present, next, stranger] = [(); 3].map(|()| generate().unwrap());
        let public_key = present.subject_public_key_info();

        let mut offered = offer(&present.serialize_der(), &next).unwrap();
        assert!(is_offered_by(&public_key, &offered));

        offered.public_key = Base64(stranger.subject_public_key_info());
        assert!(!is_offered_by(&public_key, &offered));
        assert!(!is_offered_by(&public_key, &offer(&stranger.serialize_der(), &next).unwrap()));
    }
}
