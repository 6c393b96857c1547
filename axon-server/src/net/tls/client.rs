//! TLS settings for clients that verify the certificates of a cluster's nodes.

use super::authority::{Authority, trust_anchor};
use super::provider;
use axon_core::config::Secret;
use rustls::{ClientConfig, RootCertStore, version};

/// Returns the settings of a client that connects only to nodes of the cluster with this secret.
#[must_use]
pub fn client_config(secret: &Secret) -> ClientConfig {
    let authorities = Authority::all_of(secret);
    trusting(authorities.iter().map(Authority::public_key))
}

/// Returns the settings of a client that trusts the authorities with these public keys.
#[must_use]
pub fn trusting<'a>(public_keys: impl Iterator<Item = &'a [u8]>) -> ClientConfig {
    let roots = RootCertStore { roots: public_keys.map(trust_anchor).collect() };
    ClientConfig::builder_with_provider(provider())
        .with_protocol_versions(&[&version::TLS13])
        .expect("the provider supports TLS 1.3")
        .with_root_certificates(roots)
        .with_no_client_auth()
}
