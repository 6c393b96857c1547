//! Makes the tokens of users.

use super::caller::unix_seconds;
use super::guard::{BearerToken, random_user_token};
use axon_core::Cluster;
use axon_core::access::NewToken;

pub(crate) const DAY_SECONDS: u64 = 24 * 3600;
/// The longest lifetime of a named token.
pub(crate) const TOKEN_DAYS_MAX: u64 = 3650;

/// Generates a token that is valid for `seconds`. Returns what the cluster stores, and what the
/// client gets. A token without a `name` is a login token.
pub(crate) fn generate(user: String, name: Option<String>, seconds: u64) -> (NewToken, String) {
    let token = random_user_token();
    let digest = BearerToken::digest(token.as_bytes()).expect("it is short enough");
    let created = unix_seconds();
    (NewToken { digest, user, name, created, seconds }, token)
}

/// Returns when the token that was just `added` expires, in seconds since 1970.
pub(crate) fn expiry(cluster: &Cluster, added: &NewToken) -> u64 {
    // The cluster has corrected the expiry if this node's clock is behind.
    let access = cluster.access().unwrap_or_default();
    access.tokens.get(&added.digest).map_or(added.created + added.seconds, |token| token.expires)
}
