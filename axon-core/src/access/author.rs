//! The author of an edit.
//!
//! A server checks a request when it arrives, against what its replica has applied. The author may lose its rights
//! before the edit is in the log. So every replica checks it again, at its place in the log.

use super::{Access, Edit, NewToken, Permission, TokenDigest};
use serde::{Deserialize, Serialize};

/// The author of an [`Edit`], and how it has authenticated.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum Author {
    /// A process that holds a replica, or a client with the token of its node. May do everything.
    Trusted,
    /// A client without credentials. May do everything while permissions are not enforced.
    Anonymous,
    /// A user. Needs [`Permission::Admin`], except for its own tokens.
    User {
        /// The user's name.
        name: String,
        /// The token that was presented; `None` for a client certificate.
        token: Option<TokenDigest>,
    },
    /// A user who signs in. May only begin a session.
    Password {
        /// The user's name.
        name: String,
        /// The hash that its password has matched.
        hash: String,
    },
}

impl Access {
    /// Reports whether `author` may make `edit`.
    pub(crate) fn permits(&self, author: &Author, edit: &Edit) -> bool {
        match author {
            Author::Trusted => true,
            Author::Password { name, hash } => {
                let password = self.users.get(name).and_then(|user| user.password.as_ref());
                let is_session = matches!(edit, Edit::AddToken(NewToken { user, name: None, .. }) if user == name);
                is_session && password == Some(hash)
            }
            _ if !self.is_enforced() => true,
            Author::Anonymous => false,
            Author::User { name, token } => {
                let owns = |digest| self.tokens.get(digest).is_some_and(|it| it.user == *name);
                let is_own = match edit {
                    Edit::AddToken(NewToken { user, .. }) | Edit::RemoveToken { user, .. } => {
                        user == name
                    }
                    Edit::Revoke(digest) => owns(digest),
                    _ => false,
                };
                token.as_ref().is_none_or(owns) && (is_own || self.allows(name, &Permission::Admin))
            }
        }
    }
}
