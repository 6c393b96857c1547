//! The rows of users, roles, tokens and invitations, one each, in `system`.
//!
//! The key is `fb`, a letter for the kind, and the name or the hash. The row is encoded by
//! [`codec`]. All rows are in memory as well ([`Access`]).

use super::abort;
use super::{Context, corrupt};
use crate::access::{Access, AppliedEdit, InvitationId, Item, Role, TokenDigest};
use crate::error::Rejection;
use crate::runtime::codec::{self, DecodeError};
use crate::storage::{Result, Table};
use bytes::Bytes;
use std::sync::Arc;

/// The first byte of the keys. The keys of sessions begin with lower bytes: their ids are below
/// 2^63.
pub const PREFIX: u8 = 0xfb;

const USER: u8 = b'u';
const ROLE: u8 = b'r';
const TOKEN: u8 = b't';
const INVITATION: u8 = b'i';
/// The row exists while permissions are disabled.
const DISABLED: u8 = b'd';

/// Returns the key of an item's row.
pub(crate) fn key(item: &Item) -> Bytes {
    let (kind, name) = match item {
        Item::User(name) => (USER, name.as_bytes()),
        Item::Role(name) => (ROLE, name.as_bytes()),
        Item::Token(digest) => (TOKEN, &digest.0[..]),
        Item::Invitation(id) => (INVITATION, &id.0.to_be_bytes()[..]),
        Item::Disabled => (DISABLED, &[][..]),
    };
    [&[PREFIX, kind], name].concat().into()
}

/// Returns the row of an item, if it exists.
pub(crate) fn row(access: &Access, item: &Item) -> Option<Bytes> {
    match item {
        Item::User(name) => access.users.get(name).map(codec::encode),
        Item::Role(name) => access.roles.get(name).map(|role| codec::encode(&role.permissions())),
        Item::Token(digest) => access.tokens.get(digest).map(codec::encode),
        Item::Invitation(id) => access.invitations.get(id).map(codec::encode),
        Item::Disabled if access.disabled => Some(codec::encode(&())),
        Item::Disabled => None,
    }
}

/// Applies `edit` to a copy of the users and roles. Writes the rows of the items that `edit`
/// returns, as far as they have changed.
pub(super) fn change(
    context: &mut Context<'_>,
    edit: impl FnOnce(&mut Access, AppliedEdit) -> std::result::Result<Vec<Item>, Rejection>,
) -> abort::Result<()> {
    let mut changed = (**context.access).clone();
    let at = AppliedEdit {
        index: context.index,
        millis: context.metadata.clock.millis(),
        wall_seconds: context.metadata.wall_clock.millis() / 1_000,
    };
    let mut items = edit(&mut changed, at)?;

    items.sort_unstable();
    items.dedup();
    for item in items {
        let old = row(context.access, &item);
        let new = row(&changed, &item);
        if old != new {
            context.batch.change(Table::System, key(&item), old, new);
        }
    }

    *context.access = Arc::new(changed);
    Ok(())
}

/// Returns the keys and rows of all items.
pub(crate) fn all_rows(access: &Access) -> impl Iterator<Item = (Bytes, Bytes)> {
    let users = access.users.keys().cloned().map(Item::User);
    let roles = access.roles.keys().cloned().map(Item::Role);
    let tokens = access.tokens.keys().copied().map(Item::Token);
    let invitations = access.invitations.keys().copied().map(Item::Invitation);

    let items = users.chain(roles).chain(tokens).chain(invitations).chain([Item::Disabled]);
    items.filter_map(|item| Some((key(&item), row(access, &item)?)))
}

/// Adds the item of a row to `access`.
pub fn load(access: &mut Access, key: &[u8], row: &Bytes) -> Result<()> {
    let broken = |reason: &str| corrupt("users and roles", reason);
    let malformed = |error: DecodeError| broken(&error.to_string());

    let [PREFIX, kind, name @ ..] = key else { return Err(broken("an unknown key")) };
    let text = || String::from_utf8(name.to_vec()).map_err(|_| broken("a name is not UTF-8"));

    match *kind {
        USER => {
            access.users.insert(text()?, codec::decode(row).map_err(malformed)?);
        }
        ROLE => {
            access.roles.insert(text()?, Role::new(codec::decode(row).map_err(malformed)?));
        }
        TOKEN => {
            let digest = name.try_into().map_err(|_| broken("a hash is not 32 bytes long"))?;
            let token = codec::decode(row).map_err(malformed)?;
            access.tokens.insert(TokenDigest(digest), token);
        }
        INVITATION => {
            let id = name.try_into().map_err(|_| broken("an id is not 16 bytes long"))?;
            let record = codec::decode(row).map_err(malformed)?;
            access.invitations.insert(InvitationId(u128::from_be_bytes(id)), record);
        }
        DISABLED => access.disabled = true,
        _ => return Err(broken("an unknown kind")),
    }
    Ok(())
}

/// Counts the rows.
pub fn row_count(access: &Access) -> u64 {
    let counts = [
        access.users.len(),
        access.roles.len(),
        access.tokens.len(),
        access.invitations.len(),
        usize::from(access.disabled),
    ];
    counts.iter().sum::<usize>() as u64
}
