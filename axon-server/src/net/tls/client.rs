//! The other end: clients that check the certificates of a cluster's nodes.

use super::authority::{Authority, anchor};
use super::{HTTP_2, provider, read_key, read_roots};
use axon_core::config::Secret;
use rustls::sign::SingleCertAndKey;
use rustls::{ClientConfig, RootCertStore, version};
use std::path::Path;
use std::sync::Arc;

/// Returns the settings of a client that connects only to nodes of the cluster with this secret.
#[must_use]
pub fn client_config(secret: &Secret) -> ClientConfig {
    let authorities = Authority::all_of(secret);
    trusting(authorities.iter().map(Authority::public_key))
}

/// Returns the settings of a client that trusts the authorities with these public keys.
#[must_use]
pub fn trusting<'a>(public_keys: impl Iterator<Item = &'a [u8]>) -> ClientConfig {
    let roots = RootCertStore { roots: public_keys.map(anchor).collect() };
    ClientConfig::builder_with_provider(provider())
        .with_protocol_versions(&[&version::TLS13])
        .expect("the provider supports TLS 1.3")
        .with_root_certificates(roots)
        .with_no_client_auth()
}

/// Returns the settings of a gRPC client that trusts the authorities in the file `ca`, and shows a certificate if it has
/// one with its key.
///
/// # Errors
/// One line, if a file is not usable.
pub(crate) fn grpc_config(
    ca: &Path,
    certificate: Option<(&Path, &Path)>,
) -> Result<ClientConfig, String> {
    let roots = read_roots(ca)?;
    let builder = ClientConfig::builder_with_provider(provider())
        .with_protocol_versions(&[&version::TLS13])
        .expect("the provider supports TLS 1.3")
        .with_root_certificates(roots);
    let mut config = match certificate {
        None => builder.with_no_client_auth(),
        Some((certificate, key)) => {
            let key = SingleCertAndKey::from(read_key(certificate, key)?);
            builder.with_client_cert_resolver(Arc::new(key))
        }
    };
    config.alpn_protocols = vec![HTTP_2.to_vec()];
    Ok(config)
}
