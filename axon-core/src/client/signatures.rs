//! The signatures that a certificate or a handshake may have.
//!
//! ring has no P-521, which etcd uses for the certificates that it generates with `--auto-tls`.

use p521::ecdsa::signature::hazmat::PrehashVerifier;
use p521::ecdsa::{Signature, VerifyingKey};
use rustls::SignatureScheme;
use rustls::crypto::WebPkiSupportedAlgorithms;
use rustls::pki_types::{
    AlgorithmIdentifier, InvalidSignature, SignatureVerificationAlgorithm, alg_id,
};
use sha2::{Digest, Sha256, Sha384, Sha512};
use std::sync::LazyLock;

/// The algorithms of ring, and ECDSA on P-521.
pub(super) static ALGORITHMS: LazyLock<WebPkiSupportedAlgorithms> = LazyLock::new(|| {
    const IN_CERTIFICATES: &[&dyn SignatureVerificationAlgorithm] =
        &[&EcdsaP521::Sha256, &EcdsaP521::Sha384, &EcdsaP521::Sha512];
    const IN_HANDSHAKES: (SignatureScheme, &[&dyn SignatureVerificationAlgorithm]) =
        (SignatureScheme::ECDSA_NISTP521_SHA512, &[&EcdsaP521::Sha512]);

    #[allow(deprecated, reason = "the provider with post-quantum algorithms needs cmake")]
    let ring = rustls::crypto::ring::default_provider().signature_verification_algorithms;
    WebPkiSupportedAlgorithms {
        all: [ring.all, IN_CERTIFICATES].concat().leak(),
        mapping: [ring.mapping, &[IN_HANDSHAKES]].concat().leak(),
    }
});

/// ECDSA on the curve P-521, with a hash function.
#[derive(Debug)]
enum EcdsaP521 {
    Sha256,
    Sha384,
    Sha512,
}

impl SignatureVerificationAlgorithm for EcdsaP521 {
    fn verify_signature(
        &self,
        public_key: &[u8],
        message: &[u8],
        signature: &[u8],
    ) -> Result<(), InvalidSignature> {
        // A digest stands for a number, and the verifier takes none below half of the curve's size.
        let digest = match self {
            Self::Sha256 => [&[0; 32], &Sha256::digest(message)[..]].concat(),
            Self::Sha384 => Sha384::digest(message).to_vec(),
            Self::Sha512 => Sha512::digest(message).to_vec(),
        };

        let key = VerifyingKey::from_sec1_bytes(public_key).map_err(|_| InvalidSignature)?;
        let signature = Signature::from_der(signature).map_err(|_| InvalidSignature)?;
        key.verify_prehash(&digest, &signature).map_err(|_| InvalidSignature)
    }

    fn public_key_alg_id(&self) -> AlgorithmIdentifier {
        alg_id::ECDSA_P521
    }

    fn signature_alg_id(&self) -> AlgorithmIdentifier {
        match self {
            Self::Sha256 => alg_id::ECDSA_SHA256,
            Self::Sha384 => alg_id::ECDSA_SHA384,
            Self::Sha512 => alg_id::ECDSA_SHA512,
        }
    }
}
