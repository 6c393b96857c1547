//! Named tokens and login tokens.
//!
//! Login tokens expire and are evicted by their last use. Recording a use is a write, so servers do
//! it only once an hour. That is too rare for eviction: a script can sign in a thousand times
//! within a minute. So login tokens get a second chance, as pages do in the clock algorithm. Each
//! sign-in clears the last use of a few older login tokens, and those that are still in use record
//! a new one at once.

use super::{
    Access, AppliedEdit, Item, LOGIN_TOKEN_SECONDS, LOGIN_TOKENS_OF_USER_MAX, ROTATION_SECONDS,
    TOKENS_MAX, TOKENS_OF_USER_MAX,
};
use crate::error::{Limit, Rejection};
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;
use std::time::Duration;

/// How precisely the last use of a token is recorded.
const LAST_USE_PRECISION_SECONDS: u64 = 3600;
/// The most login tokens whose last use one sign-in clears. Each may cause a write.
const CLEARED_PER_SIGN_IN: usize = 4;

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
    /// Its name, which its successor gets as well; `None` for a login token.
    pub name: Option<String>,
    /// The present time, in seconds since 1970. If the cluster's wall clock is later, that counts.
    pub created: u64,
    /// How long it is valid, in seconds.
    pub seconds: u64,
}

/// A token, which authenticates a user. Times are in seconds since 1970.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Token {
    /// The user.
    pub user: String,
    /// Its name; `None` for a login token.
    pub name: Option<String>,
    /// When it was created.
    pub created: u64,
    /// When it expires.
    pub expires: u64,
    /// When it was last used, to the hour. `None` for a named token that was never used, and for a
    /// login token that may be evicted unless it is used again.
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

    /// Returns the named tokens that have no successor, and expire `within` this time from `now`.
    pub(crate) fn expiring_tokens(&self, now: u64, within: Duration) -> Vec<&Token> {
        // A token that was replaced expires early, so the latest one of a name expires last.
        let mut latest = BTreeMap::new();
        for token in self.tokens.values().filter(|token| !token.is_login_token()) {
            let known = latest.entry((&token.user, &token.name)).or_insert(token);
            if token.expires > known.expires {
                *known = token;
            }
        }

        // Without the second limit, a token for a week would count from its first day.
        let is_expiring = |token: &&Token| {
            let lifetime = token.expires.saturating_sub(token.created);
            token.expires.saturating_sub(now) <= within.as_secs().min(lifetime / 3)
        };
        latest.into_values().filter(is_expiring).collect()
    }

    /// Adds a token, and removes those that have expired or must make room for it.
    pub(super) fn add_token(
        &mut self,
        new: NewToken,
        at: AppliedEdit,
    ) -> Result<Vec<Item>, Rejection> {
        if !self.users.contains_key(&new.user) {
            return Err(Rejection::UserNotFound);
        }

        let mut items = self.remove_tokens(self.tokens.expired(at.millis).collect());
        items.extend(self.retire_predecessors(&new, at));

        let NewToken { digest, user, name, created, seconds } = new;
        if name.is_some() {
            // The predecessor of the same name does not count, so a rotation needs no spare token.
            let named = self.tokens.named(&user);
            let others = named.filter(|(other, _)| *other != name.as_deref()).count();
            Limit::TokensPerUser.check(others + 1, TOKENS_OF_USER_MAX)?;
        }
        if self.tokens.len() >= TOKENS_MAX {
            let Some(evicted) = self.evict_login_token() else {
                return Err(Rejection::LimitReached {
                    what: Limit::Tokens,
                    limit: TOKENS_MAX as u64,
                });
            };
            items.push(evicted);
        }

        // A node whose clock is behind must not issue a token that has expired everywhere else.
        let created = created.max(at.wall_seconds);
        let expires = created.saturating_add(seconds);
        let deadline_millis = at.millis.saturating_add(seconds.saturating_mul(1_000));
        let used = name.is_none().then_some(created);
        let token = Token { user, name, created, expires, used, deadline_millis };
        self.tokens.insert(digest, token);
        items.push(Item::Token(digest));
        Ok(items)
    }

    /// Makes room for `new` among the user's login tokens, or among the user's tokens of that name.
    /// Of those tokens only the latest stays, and only for a while.
    fn retire_predecessors(&mut self, new: &NewToken, at: AppliedEdit) -> Vec<Item> {
        // Those that expire first are removed.
        let predecessors: Vec<_> = self.tokens.of(&new.user, new.name.as_deref()).collect();
        let kept_max = if new.name.is_some() { 1 } else { LOGIN_TOKENS_OF_USER_MAX - 1 };
        let (removed, kept) = predecessors.split_at(predecessors.len().saturating_sub(kept_max));

        let mut items = self.remove_tokens(removed.to_vec());
        if new.name.is_some() {
            for &digest in kept {
                self.tokens.update(digest, |token| token.supersede(new.created, at));
                items.push(Item::Token(digest));
            }
        } else {
            items.extend(self.clear_last_uses(kept));
        }
        items
    }

    /// Clears the last use of a few of one user's `login_tokens`, which are in the order of
    /// eviction.
    fn clear_last_uses(&mut self, login_tokens: &[TokenDigest]) -> Vec<Item> {
        let is_eviction_far = self.tokens.len() < LOGIN_TOKENS_OF_USER_MAX / 4;
        if is_eviction_far {
            return Vec::new();
        }

        // The newest quarter is left alone, so that a short-lived client causes no further write.
        let older = &login_tokens[..login_tokens.len() * 3 / 4];
        let recorded = older.iter().copied().filter(|digest| self.tokens[digest].used.is_some());
        let cleared: Vec<_> = recorded.take(CLEARED_PER_SIGN_IN).collect();

        for &digest in &cleared {
            self.tokens.update(digest, |token| token.used = None);
        }
        cleared.into_iter().map(Item::Token).collect()
    }

    /// Records the use of a token, and extends it if it is a login token that has not expired.
    /// `now` is the wall clock of the node that has served the request.
    pub(super) fn record_use(
        &mut self,
        digest: TokenDigest,
        now: u64,
        at: AppliedEdit,
    ) -> Vec<Item> {
        let now = now.max(at.wall_seconds);
        let exists = self.tokens.update(digest, |token| {
            token.used = token.used.max(Some(now));

            if token.is_login_token() && now < token.expires {
                token.expires = token.expires.max(now.saturating_add(LOGIN_TOKEN_SECONDS));
                token.deadline_millis =
                    token.deadline_millis.max(at.millis + LOGIN_TOKEN_SECONDS * 1_000);
            }
        });
        if exists { vec![Item::Token(digest)] } else { Vec::new() }
    }

    /// Removes the tokens of `user` that are called `name`. Fails if there is none.
    pub(super) fn remove_named_tokens(
        &mut self,
        user: &str,
        name: &str,
    ) -> Result<Vec<Item>, Rejection> {
        let removed = self.remove_tokens(self.tokens.of(user, Some(name)).collect());
        if removed.is_empty() {
            return Err(Rejection::TokenNotFound);
        }
        Ok(removed)
    }

    /// Removes a token: its user signs out.
    pub(super) fn revoke(&mut self, digest: TokenDigest, at: AppliedEdit) -> Vec<Item> {
        let Some(Token { user, .. }) = self.tokens.remove(digest) else { return Vec::new() };
        if let Some(user) = self.users.get_mut(&user) {
            user.signed_out = at.index;
        }
        vec![Item::Token(digest), Item::User(user)]
    }

    /// Evicts the least recently used login token of the user who has most, so that no user can
    /// keep others from signing in.
    fn evict_login_token(&mut self) -> Option<Item> {
        let mut by_user: BTreeMap<&str, Vec<_>> = BTreeMap::new();
        for (digest, token) in self.tokens.iter().filter(|(_, token)| token.is_login_token()) {
            by_user.entry(&token.user).or_default().push((token.deadline_millis, *digest));
        }

        let login_tokens = by_user.into_values().max_by_key(Vec::len)?;
        let (_, oldest) = login_tokens.into_iter().min()?;
        self.tokens.remove(oldest);
        Some(Item::Token(oldest))
    }

    /// Removes these tokens, and returns their items.
    pub(super) fn remove_tokens(&mut self, digests: Vec<TokenDigest>) -> Vec<Item> {
        for &digest in &digests {
            self.tokens.remove(digest);
        }
        digests.into_iter().map(Item::Token).collect()
    }
}

impl Token {
    /// Reports whether a use at `now` should be [recorded](super::Edit::RecordUse).
    #[must_use]
    pub fn should_record_use(&self, now: u64) -> bool {
        self.used.is_none_or(|used| now.saturating_sub(used) >= LAST_USE_PRECISION_SECONDS)
    }

    /// Reports whether it is a login token, rather than a named token.
    pub(super) fn is_login_token(&self) -> bool {
        self.name.is_none()
    }

    /// Leaves the token valid for at most [`ROTATION_SECONDS`]. `now` is the wall clock of the node
    /// that replaces it.
    fn supersede(&mut self, now: u64, at: AppliedEdit) {
        // That clock may be behind, and must not end the token early. The token's expiry, less the
        // time that it has left in cluster time, is a second estimate of the present.
        let left = self.deadline_millis.saturating_sub(at.millis) / 1_000;
        let now = now.max(self.expires.saturating_sub(left));
        self.expires = self.expires.min(now.saturating_add(ROTATION_SECONDS));

        let end = at.millis.saturating_add(ROTATION_SECONDS * 1_000);
        self.deadline_millis = self.deadline_millis.min(end);
    }
}
