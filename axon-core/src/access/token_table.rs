//! The tokens, with indexes that keep an edit from visiting those of other users.

use super::{PersistentMap, Token, TokenDigest};
use std::ops::Deref;

/// A token's user and name, its deadline, and its hash.
type OwnerKey = (String, Option<String>, u64, TokenDigest);

/// The tokens by their hash. Cheap to clone.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct TokenTable {
    tokens: PersistentMap<TokenDigest, Token>,
    owners: PersistentMap<OwnerKey, ()>,
    deadlines: PersistentMap<(u64, TokenDigest), ()>,
}

impl Deref for TokenTable {
    type Target = PersistentMap<TokenDigest, Token>;

    fn deref(&self) -> &Self::Target {
        &self.tokens
    }
}

impl TokenTable {
    /// Returns the tokens of `user` that are called `name`, or else the user's login tokens. Those
    /// that expire first come first.
    pub fn of(&self, user: &str, name: Option<&str>) -> impl Iterator<Item = TokenDigest> {
        let is_named = move |key: &&OwnerKey| key.1.as_deref() == name;
        self.owned_from(user, name).take_while(is_named).map(|key| key.3)
    }

    /// Returns the name and the hash of each named token of `user`.
    pub(super) fn named(&self, user: &str) -> impl Iterator<Item = (Option<&str>, TokenDigest)> {
        self.owned_from(user, Some("")).map(|key| (key.1.as_deref(), key.3))
    }

    /// Returns the keys of the tokens of `user`, from those that are called `name` on.
    fn owned_from(&self, user: &str, name: Option<&str>) -> impl Iterator<Item = &OwnerKey> {
        let first = (user.to_owned(), name.map(str::to_owned), 0, TokenDigest([0; 32]));
        self.owners.keys_from(first).take_while(move |key| key.0 == user)
    }

    /// Returns the tokens that have expired at the cluster time `millis`.
    pub(super) fn expired(&self, millis: u64) -> impl Iterator<Item = TokenDigest> {
        self.deadlines.keys().take_while(move |key| key.0 <= millis).map(|key| key.1)
    }

    pub(crate) fn insert(&mut self, digest: TokenDigest, token: Token) {
        self.remove(digest);
        self.owners.insert(owner_key(digest, &token), ());
        self.deadlines.insert((token.deadline_millis, digest), ());
        self.tokens.insert(digest, token);
    }

    pub(super) fn remove(&mut self, digest: TokenDigest) -> Option<Token> {
        let token = self.tokens.remove(&digest)?;
        self.owners.remove(&owner_key(digest, &token));
        self.deadlines.remove(&(token.deadline_millis, digest));
        Some(token)
    }

    /// Changes a token. Returns whether it exists.
    pub(super) fn update(&mut self, digest: TokenDigest, change: impl FnOnce(&mut Token)) -> bool {
        let Some(mut token) = self.remove(digest) else { return false };
        change(&mut token);
        self.insert(digest, token);
        true
    }
}

fn owner_key(digest: TokenDigest, token: &Token) -> OwnerKey {
    (token.user.clone(), token.name.clone(), token.deadline_millis, digest)
}
