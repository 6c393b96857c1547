//! How users, roles and tokens differ between two moments.
//!
//! Signing in and using a token are not changes. Signing out is one, because a restore would revive
//! the login token.

use crate::access::Access;
use crate::runtime::codec;
use std::collections::BTreeMap;
use xxhash_rust::xxh3::{xxh3_64, xxh3_64_with_seed};

/// The users, roles and tokens that a restored cluster gets.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[non_exhaustive]
pub enum RestoredUsers {
    /// Those of the restored moment, even if they were revoked since.
    Then,
    /// The newest ones in the archive.
    Latest,
}

/// Returns a description and a hash of each item.
fn items(access: &Access) -> BTreeMap<String, u64> {
    let mut items = BTreeMap::new();
    let mut add = |item: String, content: &[u8]| {
        let hash = items.entry(item).or_default();
        *hash = xxh3_64_with_seed(content, *hash);
    };

    add("permission enforcement".into(), &[access.disabled.into()]);
    for (name, user) in access.users.iter() {
        add(format!("user {name}"), &codec::encode(user));
    }
    for (name, role) in access.roles.iter() {
        add(format!("role {name}"), &codec::encode(&role.permissions()));
    }
    for (digest, token) in access.tokens.iter() {
        if let Some(name) = &token.name {
            add(format!("token {}/{name}", token.user), &digest.0);
        }
    }
    items
}

/// Returns a digest that differs if there are [`changes`].
pub(super) fn digest(access: &Access) -> u64 {
    xxh3_64(&codec::encode(&items(access)))
}

/// Describes each difference between `then` and `latest`.
pub(super) fn changes(then: &Access, latest: &Access) -> Vec<String> {
    // What is left of these after the loop is new.
    let mut added = items(latest);
    let mut changes = Vec::new();
    for (item, hash) in items(then) {
        match added.remove(&item) {
            None => changes.push(format!("{item} was removed")),
            Some(latest) if latest != hash => changes.push(format!("{item} was changed")),
            Some(_) => {}
        }
    }

    changes.extend(added.into_keys().map(|item| format!("{item} was added")));
    changes
}
