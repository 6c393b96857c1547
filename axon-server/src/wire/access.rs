//! Users, roles and tokens. Times are in Unix milliseconds.

use super::json::present;
use super::text::{Encoding, decode};
use crate::wire::{etag, key};
use axon_core::KeyRange;
use axon_core::access::{self, Fingerprint, Permission, TokenDigest};
use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use bytes::Bytes;
use serde::{Deserialize, Serialize};
use std::borrow::Cow;
use std::collections::BTreeSet;
use std::ops::Bound;
use utoipa::ToSchema;

/// What a permission allows.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "snake_case")]
pub enum Allowed {
    /// Read keys, their history and their changes.
    Read,
    /// Change keys.
    Write,
    /// View status, members, events, metrics and usage.
    Monitor,
    /// Change the membership, and do everything that `monitor` allows. Combined with `read` on all
    /// keys, also allows taking backups.
    Operator,
    /// Manage users, roles and tokens.
    Admin,
}

/// A permission. `read` and `write` apply to a `key`, a `prefix`, the keys from `start` up to but
/// not including `end`, or all keys.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
#[schema(as = Permission)]
pub struct PermissionDocument<'a> {
    /// What the permission allows.
    pub allow: Allowed,
    /// The key.
    #[serde(default, deserialize_with = "present", skip_serializing_if = "Option::is_none")]
    #[schema(nullable = false)]
    pub key: Option<Cow<'a, str>>,
    /// The prefix of the keys.
    #[serde(default, deserialize_with = "present", skip_serializing_if = "Option::is_none")]
    #[schema(nullable = false)]
    pub prefix: Option<Cow<'a, str>>,
    /// The first key.
    #[serde(default, deserialize_with = "present", skip_serializing_if = "Option::is_none")]
    #[schema(nullable = false)]
    pub start: Option<Cow<'a, str>>,
    /// The end of the range (exclusive).
    #[serde(default, deserialize_with = "present", skip_serializing_if = "Option::is_none")]
    #[schema(nullable = false)]
    pub end: Option<Cow<'a, str>>,
    /// The encoding of `key`, `prefix`, `start` and `end`, if they are not text.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub key_encoding: Option<Encoding>,
}

impl PermissionDocument<'_> {
    /// Converts it to core's type.
    ///
    /// # Errors
    /// A description of the error.
    pub fn permission(self) -> Result<Permission, String> {
        let Self { allow, key, prefix, start, end, key_encoding } = self;
        let bytes = |name: &'static str, text: Option<Cow<'_, str>>| {
            text.map(|text| decode(name, text, key_encoding)).transpose()
        };
        let bounds = Bounds {
            key: bytes("key", key)?,
            prefix: bytes("prefix", prefix)?,
            start: bytes("start", start)?,
            end: bytes("end", end)?,
        };
        let has_range = bounds.given().next().is_some();
        let range = bounds.into_range()?;

        match allow {
            Allowed::Read => Ok(Permission::Read(range)),
            Allowed::Write => Ok(Permission::Write(range)),
            _ if has_range => Err("only `read` and `write` permissions can specify keys".into()),
            Allowed::Monitor => Ok(Permission::Monitor),
            Allowed::Operator => Ok(Permission::Operator),
            Allowed::Admin => Ok(Permission::Admin),
        }
    }

    /// Converts it from core's type.
    #[must_use]
    pub fn new(permission: &Permission) -> PermissionDocument<'static> {
        let (allow, range) = match permission {
            Permission::Read(range) => (Allowed::Read, Some(range)),
            Permission::Write(range) => (Allowed::Write, Some(range)),
            Permission::Monitor => (Allowed::Monitor, None),
            Permission::Operator => (Allowed::Operator, None),
            Permission::Admin => (Allowed::Admin, None),
        };
        let bounds = range.map(Bounds::of).unwrap_or_default();

        // One encoding applies to all bounds.
        let is_text = bounds.given().all(|bytes| std::str::from_utf8(bytes).is_ok());
        let encode = |bytes: Bytes| -> Cow<'static, str> {
            if is_text {
                String::from_utf8_lossy(&bytes).into_owned().into()
            } else {
                STANDARD.encode(&bytes).into()
            }
        };

        PermissionDocument {
            allow,
            key: bounds.key.map(encode),
            prefix: bounds.prefix.map(encode),
            start: bounds.start.map(encode),
            end: bounds.end.map(encode),
            key_encoding: if is_text { None } else { Some(Encoding::Base64) },
        }
    }
}

/// The fields of a [`PermissionDocument`] that describe a range of keys.
#[derive(Default)]
pub(crate) struct Bounds {
    pub(crate) key: Option<Bytes>,
    pub(crate) prefix: Option<Bytes>,
    pub(crate) start: Option<Bytes>,
    pub(crate) end: Option<Bytes>,
}

impl Bounds {
    /// Describes `range` in the simplest way: as a key, as a prefix, or by its start and end.
    pub(crate) fn of(range: &KeyRange) -> Self {
        let successor = |key: &Bytes| Bytes::from([key, &b"\0"[..]].concat());
        let start = match &range.start {
            Bound::Unbounded => None,
            Bound::Included(start) => Some(start.clone()),
            Bound::Excluded(start) => Some(successor(start)),
        };

        if let Some(start) = &start {
            if *range == KeyRange::key(start) {
                return Self { key: Some(start.clone()), ..Self::default() };
            }
            if *range == KeyRange::prefix(start) {
                return Self { prefix: Some(start.clone()), ..Self::default() };
            }
        }

        let end = match &range.end {
            Bound::Unbounded => None,
            Bound::Included(end) => Some(successor(end)),
            Bound::Excluded(end) => Some(end.clone()),
        };
        Self { start, end, ..Self::default() }
    }

    fn given(&self) -> impl Iterator<Item = &Bytes> {
        [&self.key, &self.prefix, &self.start, &self.end].into_iter().flatten()
    }

    pub(crate) fn into_range(self) -> Result<KeyRange, String> {
        match self {
            Self { key: None, prefix, start, end } => {
                key::range(prefix, start, end).map_err(|(_, reason)| reason.to_owned())
            }
            Self { key: Some(key), prefix: None, start: None, end: None } => Ok(KeyRange::key(key)),
            _ => Err("`key` cannot be combined with `prefix`, `start` or `end`".into()),
        }
    }
}

/// The body of `PUT /v1/roles/{name}`.
#[derive(Debug, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct RoleRequest<'a> {
    /// The role's complete list of permissions.
    #[serde(borrow)]
    pub permissions: Vec<PermissionDocument<'a>>,
}

/// The body of `PUT /v1/users/{name}`. For an existing user, omitted fields are left unchanged.
#[derive(Debug, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
#[allow(clippy::option_option, reason = "null removes the password")]
pub struct UserRequest {
    /// The password: by default at least 8 characters, and at most 1024 bytes. If null, the user
    /// has no password.
    #[serde(default, deserialize_with = "present")]
    #[schema(value_type = Option<String>, min_length = 8)]
    pub password: Option<Option<String>>,
    /// The names of all of the user's roles.
    pub roles: Option<BTreeSet<String>>,
}

/// The body of `POST /v1/tokens`.
#[derive(Debug, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct TokenRequest {
    /// The user who owns the token. Default: the caller.
    #[serde(default, deserialize_with = "present")]
    #[schema(nullable = false)]
    pub user: Option<String>,
    /// The name of the token.
    pub name: String,
    /// Replaces the token with this name, which stays valid for another hour.
    #[serde(default)]
    pub rotate: bool,
    /// Days until the token expires: 1 to 3650. Defaults to 90, or to the lifetime of the token
    /// that it replaces.
    #[schema(minimum = 1, maximum = 3650)]
    pub expires_in_days: Option<u64>,
}

/// The body of `POST /v1/login`.
#[derive(Debug, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct LoginRequest {
    /// The name of the user.
    pub user: String,
    /// The password.
    pub password: String,
}

/// The body of `PUT /v1/me/password`.
#[derive(Debug, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct PasswordRequest {
    /// The current password.
    pub current_password: String,
    /// The new password: by default at least 8 characters, and at most 1024 bytes.
    #[schema(min_length = 8)]
    pub password: String,
}

/// A new named token or login token.
#[derive(Debug, Serialize, Deserialize, ToSchema)]
pub struct NewToken {
    /// The token, which is not shown again.
    pub token: String,
    /// When the token expires.
    pub expires: u64,
}

/// The response to `GET /v1/users`.
#[derive(Debug, Serialize, ToSchema)]
pub struct Users<'a> {
    /// The users, ordered by name.
    pub users: Vec<User<'a>>,
    /// Whether permissions are enforced. False if there are no users, before `etcdctl auth enable`,
    /// and after `auth disable`.
    pub enforced: bool,
}

/// The body of `PUT /v1/authentication`.
#[derive(Debug, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct AuthenticationRequest {
    /// Whether requests need the token of a user who has the permission for them.
    pub enforced: bool,
}

/// A user.
#[derive(Debug, Serialize, ToSchema)]
pub struct User<'a> {
    /// The name.
    name: &'a str,
    /// The names of the roles.
    roles: &'a BTreeSet<String>,
    /// Whether the user has a password.
    has_password: bool,
    /// The value for `If-Match`, including its quotes. It changes whenever the roles or the
    /// password change.
    etag: String,
}

impl<'a> Users<'a> {
    /// Lists the users.
    #[must_use]
    pub fn new(access: &'a access::Access) -> Self {
        let users = access.users.iter().map(|(name, user)| User {
            name,
            roles: &user.roles,
            has_password: user.password.is_some(),
            etag: etag(Fingerprint::of_user(user).0),
        });
        Self { users: users.collect(), enforced: access.is_enforced() }
    }
}

/// The response to `GET /v1/roles`.
#[derive(Debug, Serialize, ToSchema)]
pub struct Roles<'a> {
    /// The roles, ordered by name.
    pub roles: Vec<Role<'a>>,
}

/// A role.
#[derive(Debug, Serialize, ToSchema)]
pub struct Role<'a> {
    /// The name.
    name: &'a str,
    /// The role's permissions.
    permissions: Vec<PermissionDocument<'static>>,
    /// The value for `If-Match`, including its quotes.
    etag: String,
}

impl<'a> Roles<'a> {
    /// Lists the roles.
    #[must_use]
    pub fn new(access: &'a access::Access) -> Self {
        let roles = access.roles.iter().map(|(name, role)| Role {
            name,
            permissions: role.permissions().iter().map(PermissionDocument::new).collect(),
            etag: etag(Fingerprint::of_role(role.permissions()).0),
        });
        Self { roles: roles.collect() }
    }
}

/// The response to `GET /v1/tokens`.
#[derive(Debug, Serialize, ToSchema)]
pub struct Tokens<'a> {
    /// The tokens, including login tokens.
    pub tokens: Vec<TokenEntry<'a>>,
}

/// A token's metadata, without the token itself.
#[derive(Debug, Serialize, ToSchema)]
#[schema(as = Token)]
pub struct TokenEntry<'a> {
    /// The user.
    user: &'a str,
    /// The name; null for a login token.
    #[schema(required = true)]
    name: Option<&'a str>,
    /// When the token was created.
    created: u64,
    /// When the token expires.
    expires: u64,
    /// When the token was last used, accurate to an hour. Null if it was never used, or if it is an
    /// idle login token and there are many login tokens.
    #[schema(required = true)]
    used: Option<u64>,
}

impl<'a> Tokens<'a> {
    /// Lists `tokens`.
    #[must_use]
    pub fn new(tokens: impl Iterator<Item = (&'a TokenDigest, &'a access::Token)>) -> Self {
        let mut tokens: Vec<_> = tokens.map(|(_, token)| token).collect();
        tokens.sort_by_key(|token| (&token.user, &token.name, token.created));

        let millis = |seconds: u64| seconds.saturating_mul(1000);
        let tokens = tokens.into_iter().map(|token| TokenEntry {
            user: &token.user,
            name: token.name.as_deref(),
            created: millis(token.created),
            expires: millis(token.expires),
            used: token.used.map(millis),
        });
        Self { tokens: tokens.collect() }
    }
}

/// The response to `GET /v1/me`: the authenticated user and their permissions.
#[derive(Debug, Serialize, Deserialize, ToSchema)]
pub struct Me<'a> {
    /// The name of the user; null if the request is not authenticated as a user.
    #[schema(required = true)]
    pub user: Option<Cow<'a, str>>,
    /// Whether the client has full access, either because there are no users or because it sent the
    /// node's own token.
    pub unrestricted: bool,
    /// Whether the cluster checks the permissions of users.
    pub enforced: bool,
    /// The permissions of the user.
    pub permissions: Vec<PermissionDocument<'a>>,
    /// The cluster that the client is connected to.
    pub cluster: ClusterIdentity,
}

/// The id and the name of a cluster.
#[derive(Debug, Serialize, Deserialize, ToSchema)]
pub struct ClusterIdentity {
    /// The id.
    pub id: String,
    /// The `name` setting; null if it is empty.
    #[schema(required = true)]
    pub name: Option<String>,
}

impl ClusterIdentity {
    /// Creates it from the id and the setting `name`.
    #[must_use]
    pub fn new(id: String, name: String) -> Self {
        Self { id, name: if name.is_empty() { None } else { Some(name) } }
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used, reason = "tests")]
    use super::*;
    use crate::wire::tests::assert_json;

    fn parse(json: &str) -> Result<Permission, String> {
        serde_json::from_str::<PermissionDocument<'_>>(json).unwrap().permission()
    }

    #[test]
    fn permissions_are_encoded_as_they_are_accepted() {
        for json in [
            r#"{"allow":"read"}"#,
            r#"{"allow":"read","key":"a"}"#,
            r#"{"allow":"write","prefix":"a/"}"#,
            r#"{"allow":"write","start":"a","end":"c"}"#,
            r#"{"allow":"read","start":"a"}"#,
            r#"{"allow":"read","prefix":"/w==","key_encoding":"base64"}"#,
            r#"{"allow":"operator"}"#,
            r#"{"allow":"admin"}"#,
        ] {
            assert_json(&PermissionDocument::new(&parse(json).unwrap()), json);
        }

        let start = Bound::Excluded(Bytes::from("a"));
        let end = Bound::Included(Bytes::from("b"));
        let unusual = Permission::Read(KeyRange { start, end });
        assert_json(
            &PermissionDocument::new(&unusual),
            r#"{"allow":"read","start":"a\u0000","end":"b\u0000"}"#,
        );
    }

    #[test]
    fn contradictory_permissions_are_rejected() {
        for json in [
            r#"{"allow":"read","key":"a","prefix":"a"}"#,
            r#"{"allow":"read","prefix":"a","end":"a"}"#,
            r#"{"allow":"read","start":"b","end":"a"}"#,
            r#"{"allow":"admin","key":"a"}"#,
            r#"{"allow":"read","key":"a","key_encoding":"base64"}"#,
        ] {
            parse(json).unwrap_err();
        }
    }

    #[test]
    fn a_missing_password_differs_from_none() {
        let password = |body| serde_json::from_str::<UserRequest>(body).unwrap().password;
        assert_eq!(password("{}"), None);
        assert_eq!(password(r#"{"password":null}"#), Some(None));
        assert_eq!(password(r#"{"password":"secret"}"#), Some(Some("secret".into())));
    }
}
