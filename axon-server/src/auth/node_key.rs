//! The private key of an invited node, and its successor.
//!
//! A key that has leaked must end with the secret that certified it. So with each renewal, the node
//! offers a new key, signed with its present one. The member certifies that key instead as soon as
//! another secret signs.

use crate::net::tls::PublicKey;
use base64::prelude::{BASE64_STANDARD, Engine};
use hyper::header::HeaderName;
use rcgen::{KeyPair, PKCS_ECDSA_P256_SHA256, PublicKeyData, SigningKey};
use ring::signature::{ECDSA_P256_SHA256_ASN1, UnparsedPublicKey};

/// Carries the offer. A member that runs Axon 0.2 ignores it, but would reject a field of the body.
pub(crate) const NEXT_KEY: HeaderName = HeaderName::from_static("x-axon-next-key");

pub(crate) fn generate() -> Result<KeyPair, String> {
    KeyPair::generate_for(&PKCS_ECDSA_P256_SHA256)
        .map_err(|error| format!("cannot generate a private key: {error}"))
}

/// Offers `next` as the successor of `private_key`, which is in PKCS #8. The offer consists of the
/// public key and its signature, each in base64, with a dot between them.
pub(crate) fn offer(private_key: &[u8], next: &KeyPair) -> Result<String, String> {
    let public_key = next.subject_public_key_info();
    let signature = KeyPair::try_from(private_key)
        .and_then(|present| present.sign(&signed_bytes(&public_key)))
        .map_err(|error| format!("cannot sign with this node's key: {error}"))?;
    Ok([public_key, signature].map(|part| BASE64_STANDARD.encode(part)).join("."))
}

/// Returns the key in `offer`, if the holder of `present` has signed it. Both keys are a
/// `SubjectPublicKeyInfo` in DER.
pub(crate) fn offered_by(present: &[u8], offer: &[u8]) -> Option<Vec<u8>> {
    let (next, signature) = str::from_utf8(offer).ok()?.split_once('.')?;
    let next = BASE64_STANDARD.decode(next).ok()?;
    let signature = BASE64_STANDARD.decode(signature).ok()?;

    let present = PublicKey::parse(present)?;
    let present = UnparsedPublicKey::new(&ECDSA_P256_SHA256_ASN1, present.der_bytes());
    present.verify(&signed_bytes(&next), &signature).ok()?;
    Some(next)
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
        let accepted =
            |offer: &str| offered_by(&present.subject_public_key_info(), offer.as_bytes());

        let genuine = offer(&present.serialize_der(), &next).unwrap();
        assert_eq!(accepted(&genuine), Some(next.subject_public_key_info()));

        let (_, signature) = genuine.split_once('.').unwrap();
        let other_key = BASE64_STANDARD.encode(stranger.subject_public_key_info());
        assert_eq!(accepted(&format!("{other_key}.{signature}")), None);
        assert_eq!(accepted(&offer(&stranger.serialize_der(), &next).unwrap()), None);
    }
}
