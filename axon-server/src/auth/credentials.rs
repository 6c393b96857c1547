//! The key and the certificates of an invited node, which does not have the cluster's secret.
//!
//! The node generates its private key, which never leaves it. A member that has the secret signs
//! the public key twice: for the node's id, which peers check, and for its host, which HTTPS
//! clients check. The node keeps asking such a member for current certificates. So it follows a
//! rotation of the secret, and its HTTPS certificate is renewed before it expires.

use super::{node_key, read_private};
use crate::auth::caller::unix_seconds;
use crate::net::tls::{Authority, MEMBER_SERVER_NAME, PublicKey, trusting};
use crate::wire::{self, Base64, HostPort, NodeCertificates};
use axon_core::Cluster;
use axon_core::config::{Certificate, Secret};
use axon_core::serve::connect_tcp;
use bytes::Bytes;
use futures_util::future::select_ok;
use http_body_util::{BodyExt, Full, Limited};
use hyper::Request;
use hyper::client::conn::http1::{self, SendRequest};
use hyper::header::{CONTENT_TYPE, HOST};
use hyper::http::request::Builder;
use hyper_util::rt::TokioIo;
use rcgen::PublicKeyData;
use rustls::ClientConfig;
use rustls::pki_types::ServerName;
use serde::{Deserialize, Serialize};
use std::fs::{self, File, OpenOptions, Permissions};
use std::io::{self, Write};
use std::os::unix::fs::{OpenOptionsExt, PermissionsExt};
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;
use tokio::time::{sleep, timeout};
use tokio_rustls::TlsConnector;

/// The file in the data directory, and its name while it is written.
const FILE_NAME: &str = "credentials";
const NEW_FILE_NAME: &str = "credentials.new";
const MODE: u32 = 0o600;
/// The age at which certificates are renewed even if the secret is unchanged. The one for HTTPS is
/// valid for 30 days.
const RENEW_AFTER_SECONDS: u64 = 24 * 3600;
/// How long a member may take to answer.
const ANSWER_TIMEOUT: Duration = Duration::from_secs(10);
/// How long after one member the next one is asked as well.
const HEDGE_DELAY: Duration = Duration::from_millis(250);
/// The largest answer.
const BYTES_MAX: usize = 16 << 10;

type AnyError = Box<dyn std::error::Error + Send + Sync>;

/// The key of an invited node, with its certificates.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub struct NodeCredentials {
    /// In PKCS #8.
    pub(crate) private_key: Base64,
    pub(crate) certificates: NodeCertificates,
    /// When the certificates arrived, in Unix seconds.
    received: u64,
}

impl NodeCredentials {
    pub(crate) fn new(private_key: Base64, certificates: NodeCertificates) -> Self {
        Self { private_key, certificates, received: unix_seconds() }
    }

    /// Reads the credentials from a data directory; `None` if it has none.
    pub(crate) fn load(directory: &Path) -> Result<Option<Self>, String> {
        let file = directory.join(FILE_NAME);
        if !file.exists() {
            return Ok(None);
        }

        // Kubernetes' `fsGroup` makes every file of a volume writable for the group, at each mount.
        let _ = fs::set_permissions(&file, Permissions::from_mode(MODE));

        let bytes = read_private(&file)?;
        let damaged = |_| {
            format!(
                "{} is corrupt: start the node with the cluster's secret instead",
                file.display()
            )
        };
        serde_json::from_slice(&bytes).map(Some).map_err(damaged)
    }

    /// Creates the temporary file that [`store`](Self::store) writes and then renames.
    pub(crate) fn create_file(directory: &Path) -> io::Result<File> {
        fs::create_dir_all(directory)?;
        OpenOptions::new()
            .write(true)
            .create(true)
            .truncate(true)
            .mode(MODE)
            .open(directory.join(NEW_FILE_NAME))
    }

    /// Replaces the file in a data directory. Durable when it returns.
    pub(crate) fn store(&self, directory: &Path) -> io::Result<()> {
        let mut file = Self::create_file(directory)?;
        file.write_all(&wire::encode(self))?;
        file.sync_all()?;

        fs::rename(directory.join(NEW_FILE_NAME), directory.join(FILE_NAME))?;
        File::open(directory)?.sync_all()
    }

    /// Returns what the replica authenticates with.
    pub(crate) fn secret(&self) -> Result<Secret, String> {
        let certificate = peer_certificate(&self.certificates)?;
        Secret::certified(&self.private_key.0, certificate).map_err(|error| error.reason)
    }

    /// Reports whether the certificates should have been replaced because of their age.
    pub(crate) fn is_renewal_due(&self) -> bool {
        // The absolute difference: a clock that was set back must not postpone the renewal.
        unix_seconds().abs_diff(self.received) >= RENEW_AFTER_SECONDS
    }

    /// Asks the other members for current certificates, the oldest member first. Returns `None` if
    /// the present ones need no replacement.
    pub(crate) async fn renew(&self, cluster: &Cluster) -> Result<Option<Self>, String> {
        let NodeCertificates { peer, authorities, .. } = &self.certificates;
        let client = Arc::new(trusting(authorities.iter().map(|key| &key.0[..])));

        let next = node_key::generate()?;
        let offer = node_key::offer(&self.private_key.0, &next)?;
        let body = wire::encode(&wire::RenewRequest { certificate: peer.clone() });

        let addresses = self.other_members(cluster)?;
        if addresses.is_empty() {
            return Err("there is no other member".into());
        }

        // The requests start one after another, and the first success cancels the rest.
        let requests = addresses.iter().zip(0_u32..).map(|(address, position)| {
            let client = client.clone();
            let head = Request::post("/v1/renew").header(node_key::NEXT_KEY, &offer);
            let body = body.clone();
            Box::pin(async move {
                sleep(HEDGE_DELAY * position).await;
                request(client, address, head, body).await
            })
        });
        let requests: Vec<_> = requests.collect();
        let (new, _) = select_ok(requests).await?;

        if new.peer == *peer && !self.is_renewal_due() {
            return Ok(None);
        }

        let is_for_next = peer_certificate(&new)?.public_key() == next.subject_public_key_info();
        let private_key =
            if is_for_next { Base64(next.serialize_der()) } else { self.private_key.clone() };
        Ok(Some(Self::new(private_key, new)))
    }

    /// Returns the API addresses of all members but this node.
    fn other_members(&self, cluster: &Cluster) -> Result<Vec<HostPort>, String> {
        let own_id = peer_certificate(&self.certificates)?.node_id();
        let members = cluster.members().map_err(|error| error.to_string())?;

        let others = members.into_iter().filter(|other| other.id != own_id);
        Ok(others.filter_map(|other| other.member.address.parse().ok()).collect())
    }
}

fn peer_certificate(certificates: &NodeCertificates) -> Result<Certificate, &'static str> {
    Certificate::from_bytes(&certificates.peer.0).ok_or("this node's certificate is malformed")
}

/// Requests certificates from the member at `address`, which must prove that it has the cluster's
/// secret.
pub(crate) async fn request(
    client: Arc<ClientConfig>,
    address: &HostPort,
    head: Builder,
    body: Bytes,
) -> Result<NodeCertificates, String> {
    match timeout(ANSWER_TIMEOUT, post(client, address, head, body)).await {
        Ok(Ok(certificates)) => Ok(certificates),
        Ok(Err(error)) => Err(format!("{address}: {error}")),
        Err(_) => Err(format!("{address}: timed out after {ANSWER_TIMEOUT:?}")),
    }
}

async fn post(
    client: Arc<ClientConfig>,
    address: &HostPort,
    head: Builder,
    body: Bytes,
) -> Result<NodeCertificates, AnyError> {
    let stream = connect_tcp(&address.to_string()).await?;
    let stream = TlsConnector::from(client)
        .connect(ServerName::try_from(MEMBER_SERVER_NAME)?, stream)
        .await?;
    let (mut sender, connection) = http1::handshake(TokioIo::new(stream)).await?;

    let request = head
        .header(HOST, address.to_string())
        .header(CONTENT_TYPE, "application/json")
        .body(Full::new(body))?;

    tokio::select! {
        answer = exchange(&mut sender, request) => answer,
        // The connection must be polled. If it ends without an error, the answer is complete.
        Err(error) = connection => Err(error.into()),
    }
}

/// Sends `request`, and decodes the certificates or the error in its answer.
async fn exchange(
    sender: &mut SendRequest<Full<Bytes>>,
    request: Request<Full<Bytes>>,
) -> Result<NodeCertificates, AnyError> {
    let answer = sender.send_request(request).await?;
    let is_success = answer.status().is_success();
    let body = Limited::new(answer.into_body(), BYTES_MAX).collect().await?.to_bytes();
    if is_success {
        return Ok(serde_json::from_slice(&body)?);
    }

    let problem = serde_json::from_slice::<wire::ProblemDocument<'_>>(&body)?;
    Err(problem.error.into_owned().into())
}

/// Returns a name or an address as a certificate has it.
pub(crate) fn canonical_host(host: &str) -> String {
    host.trim_matches(['[', ']', '.']).to_ascii_lowercase()
}

/// A key and a host that may be signed for HTTPS.
pub(crate) struct SigningRequest {
    key: PublicKey,
    pub(crate) host: String,
}

impl SigningRequest {
    /// Checks a node's public key and the host that it advertises.
    pub(crate) fn new(public_key: &[u8], host: &str) -> Result<Self, String> {
        let key = PublicKey::parse(public_key).ok_or("the public key is not a P-256 key")?;
        let host = canonical_host(host);

        // With that name, or a wildcard, a node would pass for one that has the secret.
        if host == MEMBER_SERVER_NAME || ServerName::try_from(host.as_str()).is_err() {
            return Err(format!("cannot issue a certificate for the host {host:?}"));
        }
        Ok(Self { key, host })
    }

    /// Issues the HTTPS certificate, and returns it together with the one for peers.
    pub(crate) fn sign(self, secret: &Secret, peer: &Certificate) -> NodeCertificates {
        // The first authority signs. During a rotation the node must trust the second one as well.
        let authorities = Authority::all_of(secret);
        NodeCertificates {
            peer: Base64(peer.to_bytes().into()),
            https: Base64(authorities[0].sign(vec![self.host], &self.key).to_vec()),
            authorities: authorities.iter().map(|one| Base64(one.public_key().into())).collect(),
        }
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used, reason = "tests")]
    use super::*;

    /// Every later version must read this file, so never change its text.
    #[test]
    fn the_credentials_file_of_version_0_1_0_loads() {
        let text = br#"{"private_key":"AQEB","received":1800000000,
            "certificates":{"peer":"AgIC","https":"AwMD","authorities":["BAQE"]}}"#;
        let directory = tempfile::tempdir().unwrap();
        let path = directory.path();
        NodeCredentials::create_file(path).unwrap().write_all(text).unwrap();
        fs::rename(path.join(NEW_FILE_NAME), path.join("credentials")).unwrap();
        // As Kubernetes' `fsGroup` does.
        fs::set_permissions(path.join("credentials"), Permissions::from_mode(0o660)).unwrap();

        let loaded = NodeCredentials::load(path).unwrap().unwrap();
        assert_eq!(loaded.private_key.0, [1; 3]);
        assert_eq!(loaded.certificates.peer.0, [2; 3]);
        assert_eq!(loaded.certificates.https.0, [3; 3]);
        assert_eq!(loaded.certificates.authorities[0].0, [4; 3]);
        assert_eq!(loaded.received, 1_800_000_000);
    }

    #[test]
    fn no_node_gets_the_name_of_those_with_the_secret() {
        let key = node_key::generate().unwrap().subject_public_key_info();
        let is_signed = |host: &str| SigningRequest::new(&key, host).is_ok();
        assert!(["node2.example", "10.0.0.2", "[::1]"].into_iter().all(is_signed));
        assert!(
            ![MEMBER_SERVER_NAME, "Member.Axon.Internal.", "*.axon.internal", ""]
                .into_iter()
                .any(is_signed)
        );
    }
}
