//! Compares which clients etcd and Axon let in.
//!
//! Each node of Axon reports its settings. etcd does not, so it is called with fewer credentials.
//! What that cannot reveal, such as a revocation list or another listener, is only a warning.

use super::client::{GrpcClient, is_transient, message_contains};
use super::etcd::Etcd;
use crate::connection::Axon;
use crate::failure::Result;
use crate::terminal;
use axon_core::access::Accounts;
use axon_core::serve::run_flag;
use axon_server::wire::migration::is_empty_password;
use axon_server::wire::{ClientCertificates, Members, NodeStatus};

/// Returns a problem for each node that admits more clients than etcd, and prints the warnings.
pub async fn compare(etcd: &Etcd, accounts: &Accounts, axon: &Axon) -> Result<Vec<String>> {
    for (name, user) in &accounts.users {
        if user.password.as_deref().is_some_and(is_empty_password) {
            warn(&format!(
                "user {name:?} has an empty password, which Axon does not allow; the user will \
                 need a certificate or a new password"
            ));
        }
    }

    let etcd_requires = requires_certificate(etcd).await;
    if etcd_requires && ignores_common_name(etcd).await {
        warn(
            "etcd does not derive a user from --etcd-cert. In Axon, a certificate authenticates \
             as the user in its common name, without a password",
        );
    }

    let Members { members, .. } = axon.get("/v1/members").await?;
    let mut problems = Vec::new();
    for name in members.iter().map(|member| &member.name) {
        // A migration goes on while a member is down, and an embedded replica may have no server.
        let Ok(node) = axon.get::<NodeStatus>(&format!("/v1/status?node={name}")).await else {
            warn(&format!("{name} did not respond, so its TLS settings were not checked"));
            continue;
        };

        let required = node.client_certificates.filter(|certificates| certificates.required);
        match (etcd_requires, required) {
            (true, None) => problems.push(format!(
                "certificates: etcd requires a client certificate, but {name} does not; set \
                 {}, and don't use {} optional",
                run_flag("tls-client-ca"),
                run_flag("tls-client-auth")
            )),
            (true, Some(certificates)) => warn_of_exceptions(name, &certificates),
            (false, Some(_)) => warn(&format!(
                "{name} requires a client certificate with TLS but etcd does not, so your clients \
                 will need certificates"
            )),
            (false, None) => {}
        }
    }
    Ok(problems)
}

/// Warns of the clients that the node `name` admits although it requires certificates.
fn warn_of_exceptions(name: &str, certificates: &ClientCertificates) {
    if !certificates.plaintext_clients.is_empty() {
        let networks = certificates.plaintext_clients.join(", ");
        warn(&format!(
            "{name} does not require a certificate from {networks} ({})",
            run_flag("plaintext-clients")
        ));
    }
    if !certificates.revocation_list {
        warn(&format!(
            "{name} has no revocation list; if etcd uses --client-crl-file, set {}",
            run_flag("tls-client-crl")
        ));
    }
}

/// Reports whether etcd, which has just served this client, is unreachable without its certificate.
async fn requires_certificate(etcd: &Etcd) -> bool {
    let Some(anonymous) = &etcd.client.without_certificate else { return false };

    // Any response, even a refusal, means that the handshake has succeeded.
    Etcd::new(GrpcClient::clone(anonymous))
        .header()
        .await
        .is_err_and(|status| is_transient(&status))
}

/// Reports whether etcd asks for a user despite the certificate, as without `--client-cert-auth`.
async fn ignores_common_name(etcd: &Etcd) -> bool {
    let response = Etcd::new(etcd.client.without_login()).header().await;
    response.is_err_and(|status| message_contains(&status, "user name is empty"))
}

fn warn(text: &str) {
    terminal::say(format_args!("warning: {text}"));
}
