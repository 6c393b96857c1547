//! Tokens and sessions.

use super::{
    Access, Applied, Item, ROTATION_SECONDS, SESSIONS_OF_USER_MAX, TOKENS_MAX, TOKENS_OF_USER_MAX,
    reason,
};
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;

/// The hash of a token: SHA-256.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct TokenDigest(pub [u8; 32]);

/// A token to add.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct NewToken {
    /// Its hash.
    pub digest: TokenDigest,
    /// The user.
    pub user: String,
    /// Its name, which its successor gets as well; `None` for a session.
    pub name: Option<String>,
    /// The present time, in seconds since 1970.
    pub created: u64,
    /// How long it is valid, in seconds.
    pub seconds: u64,
}

/// A token, which authenticates a user. Times are in seconds since 1970.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Token {
    /// The user.
    pub user: String,
    /// Its name; `None` for a session.
    pub name: Option<String>,
    /// When it was created.
    pub created: u64,
    /// When it expires.
    pub expires: u64,
    /// When it was last used, to the hour.
    pub used: Option<u64>,
    /// When it expires in cluster time, which never runs fast.
    pub(super) deadline_millis: u64,
}

impl Access {
    /// Returns the token with this hash, unless it is expired at `now`, in seconds since 1970.
    #[must_use]
    pub fn token(&self, digest: &TokenDigest, now: u64) -> Option<&Token> {
        self.tokens.get(digest).filter(|token| now < token.expires)
    }

    pub(super) fn add_token(&mut self, new: NewToken, at: Applied) -> Result<Vec<Item>, String> {
        let NewToken { digest, user, name, created, seconds } = new;
        if !self.users.contains_key(&user) {
            return Err(reason::NO_USER.into());
        }
        let mut items = self.remove_tokens(|token| token.deadline_millis <= at.millis);
        // The user's tokens with the same name, or all sessions: oldest first.
        let same = self.tokens.iter().filter(|(_, it)| it.user == user && it.name == name);
        let mut same: Vec<_> = same.map(|(digest, it)| (it.deadline_millis, *digest)).collect();
        same.sort_unstable();
        let kept = if name.is_some() { 1 } else { SESSIONS_OF_USER_MAX - 1 };
        for (_, old) in same.drain(..same.len().saturating_sub(kept)) {
            self.tokens.remove(&old);
            items.push(Item::Token(old));
        }
        if name.is_some() {
            for (_, old) in same {
                self.tokens.entry(old).and_modify(|previous| previous.supersede(created, at));
                items.push(Item::Token(old));
            }
            let is_other = |it: &&Token| it.user == user && it.name.is_some() && it.name != name;
            if self.tokens.values().filter(is_other).count() >= TOKENS_OF_USER_MAX {
                return Err(format!("a user can have at most {TOKENS_OF_USER_MAX} tokens"));
            }
        }
        if self.tokens.len() >= TOKENS_MAX {
            let is_full = || format!("there can be at most {TOKENS_MAX} tokens");
            items.push(self.evict_session().ok_or_else(is_full)?);
        }
        let expires = created.saturating_add(seconds);
        let deadline_millis = at.millis.saturating_add(seconds.saturating_mul(1_000));
        let token = Token { user, name, created, expires, used: None, deadline_millis };
        self.tokens.insert(digest, token);
        items.push(Item::Token(digest));
        Ok(items)
    }

    /// Removes a token or a session: its user signs out.
    pub(super) fn revoke(&mut self, digest: TokenDigest, at: Applied) -> Vec<Item> {
        let Some(Token { user, .. }) = self.tokens.remove(&digest) else { return Vec::new() };
        self.users.entry(user.clone()).and_modify(|user| user.signed_out = at.index);
        vec![Item::Token(digest), Item::User(user)]
    }

    /// Ends the oldest session of the user who has most, so that no user can keep others from signing in.
    fn evict_session(&mut self) -> Option<Item> {
        let mut by_user: BTreeMap<&str, Vec<_>> = BTreeMap::new();
        for (digest, session) in self.tokens.iter().filter(|(_, token)| token.name.is_none()) {
            by_user.entry(&session.user).or_default().push((session.deadline_millis, *digest));
        }
        let sessions = by_user.into_values().max_by_key(Vec::len)?;
        let (_, oldest) = sessions.into_iter().min()?;
        self.tokens.remove(&oldest);
        Some(Item::Token(oldest))
    }

    /// Removes the tokens that `is_meant` selects, and returns them.
    pub(super) fn remove_tokens(&mut self, is_meant: impl Fn(&Token) -> bool) -> Vec<Item> {
        let removed = self.tokens.extract_if(.., |_, token| is_meant(token));
        removed.map(|(digest, _)| Item::Token(digest)).collect()
    }
}

impl Token {
    /// Leaves it valid for at most [`ROTATION_SECONDS`]. `now` is the wall clock of the node that replaces it.
    fn supersede(&mut self, now: u64, at: Applied) {
        // That clock may be behind, and must not end the token early.
        let left = self.deadline_millis.saturating_sub(at.millis) / 1_000;
        let now = now.max(self.expires.saturating_sub(left));
        self.expires = self.expires.min(now.saturating_add(ROTATION_SECONDS));
        let end = at.millis.saturating_add(ROTATION_SECONDS * 1_000);
        self.deadline_millis = self.deadline_millis.min(end);
    }
}
