//! Nodes with a key of their own instead of the cluster's secret, over TCP.

use axon_core::config::{Certificate, Origin, Promotion, Secret};
use axon_core::internals::transport::rpc::{self, Hello};
use axon_core::internals::transport::tcp::TcpTransport;
use axon_core::transport::{Lane, RefusalCode, TransportError};
use axon_core::{Cluster, Config, Error, NodeId};
use axon_testkit::fill;
use rcgen::{KeyPair, PKCS_ECDSA_P256_SHA256, PublicKeyData};
use std::time::Duration;

const DEADLINE: Duration = Duration::from_secs(30);
const OLD: &str = "86a3f7d0c1e95b24";
const NEW: &str = "d1e0937ab5c2f846";

async fn start(name: &str, origin: Origin, secret: Secret) -> Cluster {
    let (listen, secret) = (Some("127.0.0.1:0".into()), Some(secret));
    let promotion = if name == "first" { Promotion::Auto } else { Promotion::Manual };
    let config =
        fill!(Config { name: name.into(), in_memory: true, listen, origin, secret, promotion });
    Cluster::builder().config(config).start().await.unwrap()
}

async fn create(origin: Origin) -> Cluster {
    let first = start("first", origin, Secret::new(OLD).unwrap()).await;
    first.wait_ready(DEADLINE).await.unwrap();
    first.store().put("k", "v").await.unwrap();
    first
}

fn address(cluster: &Cluster) -> String {
    cluster.members().unwrap()[0].member.peer_address.clone()
}

async fn join(first: &Cluster, name: &str, key: &Secret) -> Cluster {
    start(name, Origin::Join(vec![address(first)]), key.clone()).await
}

async fn issue(by: &Cluster, secret: &str) -> (Secret, Certificate) {
    let (key, secret) =
        (KeyPair::generate_for(&PKCS_ECDSA_P256_SHA256).unwrap(), Secret::new(secret).unwrap());
    let certificate =
        by.issue_certificate(&secret, &key.subject_public_key_info(), "host").await.unwrap();
    (Secret::certified(&key.serialize_der(), certificate.clone()).unwrap(), certificate)
}

/// Returns why `to` refuses log entries from the holder of `key`, which claims to be `id`.
async fn refusal(to: &Cluster, key: &Secret, id: NodeId) -> Option<RefusalCode> {
    let transport = TcpTransport::bind("127.0.0.1:0", Some(key)).await.unwrap();
    let hello = Hello::new(Some(to.status().unwrap().cluster_id), Some(id), "x", Lane::Replication);
    match rpc::dial(&transport, &address(to), &hello, None, DEADLINE).await {
        Ok(_) => None,
        Err(TransportError::Refused { code, .. }) => Some(code),
        Err(error) => panic!("{error}"),
    }
}

async fn cannot_join(first: &Cluster, key: &Secret) {
    let node = join(first, "again", key).await;
    let refused = async {
        while !node.readiness().unwrap_err().to_string().contains("invite the node again") {
            tokio::time::sleep(Duration::from_millis(10)).await;
        }
    };
    tokio::time::timeout(DEADLINE, refused).await.expect("it reports the refusal");
}

#[tokio::test]
async fn a_key_is_valid_for_one_id_until_that_is_removed() {
    let first = create(Origin::Init(None)).await;
    let (key, certificate) = issue(&first, OLD).await;
    let (second, id) = (join(&first, "second", &key).await, certificate.node_id());
    second.wait_ready(DEADLINE).await.unwrap();
    assert_eq!(second.store().get("k").await.unwrap().unwrap().value, "v");
    assert_eq!(refusal(&first, &key, id).await, None);
    cannot_join(&first, &key).await;
    let signed = second.issue_certificate(&key, certificate.public_key(), "host").await;
    assert!(matches!(signed, Err(Error::Conflict { .. })), "{signed:?}");

    first.remove(id).await.unwrap();
    assert_eq!(refusal(&first, &key, id).await, Some(RefusalCode::Removed));
    for other in [NodeId(1), NodeId(99)] {
        assert_eq!(refusal(&first, &key, other).await, Some(RefusalCode::WrongKey));
    }
    cannot_join(&first, &key).await;
    let renewed = first.renew_certificate(&Secret::new(OLD).unwrap(), &certificate, None).await;
    assert!(matches!(renewed, Err(Error::UnknownMember { .. })), "{renewed:?}");
}

#[tokio::test]
async fn a_key_is_revoked_before_its_node_joins() {
    let first = create(Origin::Init(None)).await;
    let (key, certificate) = issue(&first, OLD).await;
    assert_eq!(first.joining().unwrap(), [certificate.node_id()]);

    first.remove(certificate.node_id()).await.unwrap();
    assert_eq!(first.joining().unwrap(), []);
    assert_eq!(refusal(&first, &key, certificate.node_id()).await, Some(RefusalCode::Removed));
    cannot_join(&first, &key).await;
}

#[tokio::test]
async fn a_foreign_or_changed_certificate_is_rejected() {
    let first = create(Origin::Init(None)).await;
    // Its holder accepts this cluster, so the refusal is the cluster's.
    let (foreign, certificate) = issue(&first, &format!("{NEW}\naccept: {OLD}")).await;
    let refused = refusal(&first, &foreign, certificate.node_id()).await;
    assert_eq!(refused, Some(RefusalCode::SecretsDiffer));

    let (secret, (_, certificate)) = (Secret::new(OLD).unwrap(), issue(&first, OLD).await);
    for at in 0..certificate.to_bytes().len() {
        let mut bytes = certificate.to_bytes().to_vec();
        bytes[at] ^= 2;
        let Some(changed) = Certificate::from_bytes(&bytes) else { continue };
        let renewed = first.renew_certificate(&secret, &changed, None).await;
        assert!(matches!(renewed, Err(Error::Conflict { .. })), "byte {at}: {renewed:?}");
    }
    assert!(
        Secret::certified(
            &KeyPair::generate_for(&PKCS_ECDSA_P256_SHA256).unwrap().serialize_der(),
            certificate
        )
        .is_err()
    );
}

#[tokio::test]
async fn a_certificate_forged_with_a_leaked_secret_does_not_outlive_it() {
    let first = create(Origin::Init(None)).await;
    let (key, genuine) = issue(&first, OLD).await;
    let second = join(&first, "second", &key).await;
    second.wait_ready(DEADLINE).await.unwrap();
    let attacker = create(Origin::Init(Some(first.status().unwrap().cluster_id))).await;
    let (_, forged) = issue(&attacker, OLD).await;
    assert_eq!(forged.node_id(), genuine.node_id());
    let both = Secret::new(format!("{NEW}\naccept: {OLD}")).unwrap();
    first.renew_certificate(&both, &genuine, None).await.unwrap();
    let renewed = first.renew_certificate(&both, &forged, None).await;
    assert!(matches!(renewed, Err(Error::Conflict { .. })), "{renewed:?}");
}
