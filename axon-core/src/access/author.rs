//! The author of an edit or a write.
//!
//! A server checks a request when it arrives, against what its replica has applied. The author may
//! lose its rights before the command is in the log. So every replica checks the author again, at
//! the command's position in the log.

use super::{Access, Amendment, Edit, NewToken, Permission, Token, TokenDigest};
use crate::error::Rejection;
use serde::{Deserialize, Serialize};

/// The most needed permissions that an [`Authorization`] always lists one by one.
const LISTED_MAX: usize = 16;

/// The author of an [`Edit`] or a write, and how it has authenticated.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum Author {
    /// A process that holds a replica, or a client with the token of its node. May do everything.
    Trusted,
    /// Like `Trusted`, in the name of a user who need not exist.
    Delegate {
        /// The name under which its changes are recorded.
        name: String,
    },
    /// A client without credentials. May do everything while permissions are not enforced.
    Anonymous,
    /// A user. For an edit it needs [`Permission::Admin`], except for its own tokens.
    User {
        /// The user's name.
        name: String,
        /// The token that was presented; `None` for a client certificate.
        token: Option<TokenDigest>,
    },
    /// A user who has presented its password. May only create a login token, and replace that
    /// password or its hash.
    Password {
        /// The user's name.
        name: String,
        /// The hash that its password has matched.
        hash: String,
    },
}

impl Author {
    /// Returns the name under which its changes are recorded.
    pub(crate) fn name(&self) -> Option<&str> {
        match self {
            Self::Trusted | Self::Anonymous => None,
            Self::Delegate { name } | Self::User { name, .. } | Self::Password { name, .. } => {
                Some(name)
            }
        }
    }
}

/// What must hold for a write to be applied: its author is still authenticated, and has these
/// permissions.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Authorization {
    /// Who sends the write.
    pub author: Author,
    /// The permissions with which it was admitted.
    pub permissions: Vec<Permission>,
}

impl Authorization {
    /// That of a process which holds a replica. It always holds.
    pub const TRUSTED: Self = Self::new(Author::Trusted, Vec::new());

    /// Returns the authorization of `author` with `permissions`.
    #[must_use]
    pub const fn new(author: Author, permissions: Vec<Permission>) -> Self {
        Self { author, permissions }
    }
}

impl Access {
    /// Returns the authorization for a write of `author` that needs the permissions `needed`.
    ///
    /// Those of a large transaction would take more of the log than the transaction itself. So
    /// they are replaced by the user's permissions that cover them, if these are fewer.
    #[must_use]
    pub fn authorization(&self, author: Author, needed: Vec<Permission>) -> Authorization {
        let name = match &author {
            Author::User { name, .. } if needed.len() > LISTED_MAX => name,
            _ => return Authorization::new(author, needed),
        };

        // If a needed permission is lost already, the user's permissions would hide that.
        if let Some(lost) = self.first_missing(name, &needed) {
            return Authorization::new(author, vec![lost.clone()]);
        }

        let granted = self.permissions_for(name, &needed);
        let permissions = if granted.len() < needed.len() { granted } else { needed };
        Authorization::new(author, permissions)
    }

    /// Checks that `authorization` holds.
    pub(crate) fn check_authorization(
        &self,
        authorization: &Authorization,
    ) -> Result<(), Rejection> {
        let (name, token) = match &authorization.author {
            Author::Trusted | Author::Delegate { .. } => return Ok(()),
            _ if !self.is_enforced() => return Ok(()),
            Author::Anonymous | Author::Password { .. } => return Err(Rejection::Unauthenticated),
            Author::User { name, token } => (name, token),
        };

        if !self.authenticates(name, token.as_ref()) {
            return Err(Rejection::Unauthenticated);
        }
        if self.first_missing(name, &authorization.permissions).is_some() {
            return Err(Rejection::Forbidden);
        }
        Ok(())
    }

    /// Checks that `author` may make `edit`.
    pub(crate) fn check_author(&self, author: &Author, edit: &Edit) -> Result<(), Rejection> {
        let edit = edit.change();
        let is_permitted = match author {
            Author::Trusted | Author::Delegate { .. } => true,
            Author::Password { name, hash } => {
                let password = self.users.get(name).and_then(|user| user.password.as_ref());

                // Signing in adds a login token, which has no name.
                let is_own = match edit {
                    Edit::AddToken(NewToken { user, name: None, .. })
                    | Edit::Amend(Amendment::SetPassword { user, .. })
                    | Edit::Rehash { user, .. } => user == name,
                    _ => false,
                };
                is_own && password == Some(hash)
            }
            _ if !self.is_enforced() => true,
            Author::Anonymous => false,
            Author::User { name, token } => return self.check_user(name, token.as_ref(), edit),
        };
        if is_permitted { Ok(()) } else { Err(Rejection::NotAuthorized) }
    }

    /// Checks that the user `name`, who has presented `token`, may make `edit`.
    fn check_user(
        &self,
        name: &str,
        token: Option<&TokenDigest>,
        edit: &Edit,
    ) -> Result<(), Rejection> {
        let is_own = match edit {
            Edit::AddToken(NewToken { user, .. }) | Edit::RemoveToken { user, .. } => user == name,
            Edit::Revoke(digest) => self.authenticates(name, Some(digest)),
            _ => false,
        };
        let is_permitted = is_own || self.allows(name, &Permission::Admin);
        if !is_permitted || !self.authenticates(name, token) {
            return Err(Rejection::NotAuthorized);
        }

        // Only a login token may create a token for its own user. Otherwise the thief of a named
        // token or a certificate would keep access after its end.
        let presented = token.and_then(|digest| self.tokens.get(digest));
        let has_login_token = presented.is_some_and(Token::is_login_token);
        let adds_own_token = is_own && matches!(edit, Edit::AddToken(_));
        if adds_own_token && !has_login_token {
            return Err(Rejection::SelfRenewal);
        }
        Ok(())
    }

    /// Reports whether the user `name` exists, and has `token` if there is one.
    fn authenticates(&self, name: &str, token: Option<&TokenDigest>) -> bool {
        match token {
            Some(digest) => self.tokens.get(digest).is_some_and(|token| token.user == name),
            None => self.users.contains_key(name),
        }
    }
}
