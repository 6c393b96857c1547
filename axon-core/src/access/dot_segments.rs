//! Keeps new users, roles and tokens from being named `.` or `..`.
//!
//! These names become segments of URL paths, and browsers and many HTTP clients remove dot segments
//! (RFC 3986, section 5.2.4). The dashboard could not revoke such a token.
//!
//! The state machine accepts these names, and stored data may contain them. They are therefore
//! checked before a command is proposed, and an existing name can still be changed and removed.

use super::{Access, Accounts, Amendment, Edit, NewToken};
use crate::error::Error;
use std::sync::Arc;

impl Edit {
    /// Fails if the edit would create a name that is a dot segment. Calls `current` only for such a
    /// name.
    pub(crate) fn check_new_name(
        &self,
        current: impl FnOnce() -> Result<Arc<Access>, Error>,
    ) -> Result<(), Error> {
        let (kind, name, exists) = match self.change() {
            Self::SetUser { name, .. } | Self::Amend(Amendment::AddUser { name, .. })
                if is_dot_segment(name) =>
            {
                ("user", name, current()?.users.contains_key(name))
            }
            Self::SetRole { name, .. } | Self::Amend(Amendment::AddRole { name, .. })
                if is_dot_segment(name) =>
            {
                ("role", name, current()?.roles.contains_key(name))
            }
            Self::AddToken(NewToken { user, name: Some(name), .. }) if is_dot_segment(name) => {
                ("token", name, current()?.tokens.of(user, Some(name)).next().is_some())
            }
            _ => return Ok(()),
        };

        if exists { Ok(()) } else { Err(invalid(kind, name)) }
    }
}

impl Accounts {
    /// Checks that no user or role is named `.` or `..`.
    ///
    /// # Errors
    /// [`Error::InvalidRequest`], with the first such name.
    pub fn check_new_names(&self) -> Result<(), Error> {
        if let Some(name) = self.users.keys().find(|name| is_dot_segment(name)) {
            return Err(invalid("user", name));
        }
        if let Some(name) = self.roles.keys().find(|name| is_dot_segment(name)) {
            return Err(invalid("role", name));
        }
        Ok(())
    }
}

fn is_dot_segment(name: &str) -> bool {
    matches!(name, "." | "..")
}

fn invalid(kind: &str, name: &str) -> Error {
    let reason = format!("a {kind} cannot be named {name:?}, because browsers remove it from URLs");
    Error::invalid_request(reason)
}
