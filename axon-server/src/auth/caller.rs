//! Who sends a request, and what they may do.
//!
//! [`Authenticator::identify`] turns the token of a request into a [`Caller`], before any route runs. Routes of
//! keys ask it for the keys that they access; the table of routes in [`app`](crate::service) has the permission
//! of all others. Guarantees:
//!
//! * Without users, the node's own token (`--token-file`) allows everything, and so does its absence. With
//!   users, that token still does; everybody else needs a token of a user.
//! * A refusal is up to date: the replica first catches up with what the cluster has acknowledged, if there is a
//!   leader. So a new token or permission is valid on every node at once.
//! * A permission can outlast its end by the replication lag of this node, but not in a linearizable read: it
//!   is checked again after the read. Streams end with their permission or token ([`Caller::revoked`]).

use crate::api::etcd;
use crate::auth::audit;
use crate::auth::guard::{FORWARDED_FOR, Token, bearer, unauthorized};
use crate::auth::passwords::network;
use crate::wire::problem::{Code, Problem};
use axon_core::access::{Access, Edit, Permission, TokenDigest};
use axon_core::types::KeyRange;
use axon_core::{Cluster, Error, Store, runtime};
use axum::http::HeaderMap;
use bytes::Bytes;
use std::borrow::Cow;
use std::fmt;
use std::future::pending;
use std::net::IpAddr;
use std::sync::{Arc, Mutex};
use std::time::Duration;
use tokio::sync::Semaphore;

/// How precisely the last use of a token is recorded, in seconds.
const USE_SECONDS: u64 = 3600;
/// How many used permissions of one request are recorded one by one.
const USED_MAX: usize = 4096;

/// Returns the time in seconds since 1970.
pub(crate) fn unix_seconds() -> u64 {
    runtime::wall_clock_millis() / 1000
}

/// Identifies the clients of a node.
pub(crate) struct Authenticator {
    cluster: Cluster,
    /// The node's own token.
    owner: Option<Token>,
    /// The token of the launcher that manages the node. Clients need no token because of it.
    launcher: Option<Token>,
    /// Its permit allows to record the use of a token.
    recording: Arc<Semaphore>,
}

/// What a route serves.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Scope {
    /// Keys: a request waits until the replica is a member.
    Keys,
    /// The replica and its cluster.
    Replica,
    /// The process, also without a replica.
    Process,
}

/// The client that sent a request.
#[derive(Clone)]
pub(crate) struct Caller {
    address: IpAddr,
    identity: Identity,
}

#[derive(Clone)]
enum Identity {
    /// Is not a user: may do everything until permissions are enforced.
    Anonymous(Option<Cluster>),
    /// Has the node's own token, and may do everything.
    Owner(Token, TokenDigest),
    User(Arc<SignedIn>),
}

/// A user who has shown a token or a certificate.
struct SignedIn {
    name: Arc<str>,
    /// `None`: a certificate.
    token: Option<TokenDigest>,
    cluster: Cluster,
    /// The permissions that the request has used.
    used: Mutex<Vec<Permission>>,
}

impl fmt::Debug for Caller {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_tuple("Caller").field(&self.address).field(&self.name()).finish()
    }
}

impl Authenticator {
    pub(crate) fn new(cluster: Cluster, owner: Option<Token>, launcher: Option<Token>) -> Self {
        Self { cluster, owner, launcher, recording: Arc::new(Semaphore::new(1)) }
    }

    /// Returns the caller of a request that needs no token.
    pub(crate) fn anyone(address: IpAddr) -> Caller {
        Caller { address, identity: Identity::Anonymous(None) }
    }

    /// Returns the address of a client that connects from `address`: the one that the launcher reports, if it
    /// forwards the request.
    pub(crate) fn address(&self, headers: &HeaderMap, address: IpAddr) -> IpAddr {
        let forwarded = || {
            let launcher = self.launcher.as_ref()?;
            let (token, client) = headers.get(FORWARDED_FOR)?.to_str().ok()?.split_once(' ')?;
            client.parse().ok().filter(|_| launcher.is(token.as_bytes()))
        };
        forwarded().unwrap_or(address)
    }

    /// Identifies the sender of a request with `headers`. `certified`: the name in its certificate, if it has shown one.
    pub(crate) async fn identify(
        &self,
        headers: &HeaderMap,
        certified: Option<&str>,
        address: IpAddr,
        scope: Scope,
    ) -> Result<Caller, Problem> {
        let anonymous = Identity::Anonymous(Some(self.cluster.clone()));
        let stranger = Caller { address, identity: anonymous };
        let shown = bearer(headers).or_else(|| etcd::token(headers));
        let digest = shown.and_then(Token::digest);
        if let Some(digest) = digest
            && let Some(own) =
                [&self.owner, &self.launcher].into_iter().flatten().find(|own| own.has(&digest))
        {
            return Ok(Caller { address, identity: Identity::Owner(own.clone(), digest) });
        }
        let refuse = |reason: &'static str| {
            audit::refused(&stranger, reason);
            unauthorized(reason)
        };
        let known = match scope {
            Scope::Keys if self.cluster.access().is_err() => current(&self.cluster).await,
            _ => self.cluster.access(),
        };
        let mut access = match known {
            Ok(access) => access,
            Err(_) if self.owner.is_none() && scope == Scope::Process => return Ok(stranger),
            Err(error) if self.owner.is_none() || shown.is_some() || certified.is_some() => {
                return Err(error.into());
            }
            Err(_) => return Err(refuse(MISSING)),
        };
        if !access.is_enforced() {
            return match (&self.owner, shown) {
                (None, _) => Ok(stranger),
                // Not the owner: its streams must end once permissions are enforced.
                (Some(_), None) if certified.is_some() => Ok(stranger),
                (Some(_), None) => Err(refuse(MISSING)),
                (Some(_), Some(_)) => Err(refuse(WRONG)),
            };
        }
        let cluster = self.cluster.clone();
        let user = |name: &str, token| {
            let user = SignedIn { name: name.into(), token, cluster, used: Mutex::default() };
            Ok(Caller { address, identity: Identity::User(Arc::new(user)) })
        };
        if let (None, Some(name)) = (shown, certified) {
            if !access.users.contains_key(name) {
                access = current(&self.cluster).await?;
            }
            let exists = access.users.contains_key(name);
            return if exists { user(name, None) } else { Err(refuse(UNKNOWN)) };
        }
        let Some(digest) = digest else {
            return Err(refuse(if shown.is_some() { WRONG } else { MISSING }));
        };
        if access.token(&digest, unix_seconds()).is_none() {
            access = current(&self.cluster).await?;
        }
        let Some(token) = access.token(&digest, unix_seconds()) else {
            return Err(refuse(WRONG));
        };
        if token.name.is_some() {
            self.record_use(digest, token.used);
        }
        user(&token.user, Some(digest))
    }

    /// Records in the background that a token is used, unless that is known for this hour.
    fn record_use(&self, digest: TokenDigest, used: Option<u64>) {
        let at = unix_seconds() / USE_SECONDS * USE_SECONDS;
        if used >= Some(at) {
            return;
        }
        let Ok(permit) = self.recording.clone().try_acquire_owned() else { return };
        let cluster = self.cluster.clone();
        tokio::spawn(async move {
            // The next request tries again.
            let _ = cluster.edit_access(Edit::RecordUse { digest, at }).await;
            drop(permit);
        });
    }
}

const MISSING: &str = "a token is required: send `Authorization: Bearer TOKEN`";
const WRONG: &str = "the token is wrong or expired";
const UNKNOWN: &str = "there is no user with the name in the certificate";

/// Returns the users, roles and tokens after everything that the cluster has acknowledged. Without a leader, those
/// that this replica knows.
async fn current(cluster: &Cluster) -> Result<Arc<Access>, Error> {
    let _ = Box::pin(cluster.store().snapshot()).await;
    cluster.access()
}

impl Caller {
    /// Returns the name of the user, if there is one.
    pub(crate) fn name(&self) -> Option<&str> {
        match &self.identity {
            Identity::User(user) => Some(&user.name),
            Identity::Anonymous(_) | Identity::Owner(..) => None,
        }
    }

    pub(crate) fn address(&self) -> IpAddr {
        self.address
    }

    /// Reports whether both are the same user, or without users come from the same address.
    pub(crate) fn is_same_client(&self, other: &Self) -> bool {
        match (self.name(), other.name()) {
            (None, None) => network(self.address) == network(other.address),
            names => names.0 == names.1,
        }
    }

    /// Returns the token of a user.
    pub(crate) fn token(&self) -> Option<TokenDigest> {
        match &self.identity {
            Identity::User(user) => user.token,
            Identity::Anonymous(_) | Identity::Owner(..) => None,
        }
    }

    /// Returns a handle whose writes name the user.
    pub(crate) fn sign<'a>(&self, store: Cow<'a, Store>) -> Cow<'a, Store> {
        match &self.identity {
            Identity::User(user) => Cow::Owned(store.as_user(user.name.clone())),
            Identity::Anonymous(_) | Identity::Owner(..) => store,
        }
    }

    pub(crate) async fn may_read(&self, range: &KeyRange) -> Result<(), Problem> {
        self.may(|| vec![Permission::Read(range.clone())]).await
    }

    /// Checks that the caller may read each of `keys`.
    pub(crate) async fn may_read_keys(&self, keys: &[Bytes]) -> Result<(), Problem> {
        self.may(|| keys.iter().map(|key| Permission::Read(KeyRange::key(key))).collect()).await
    }

    pub(crate) async fn may_write(&self, range: &KeyRange) -> Result<(), Problem> {
        self.may(|| vec![Permission::Write(range.clone())]).await
    }

    pub(crate) async fn may_read_key(&self, key: &[u8]) -> Result<(), Problem> {
        self.may(|| vec![Permission::Read(KeyRange::key(Bytes::copy_from_slice(key)))]).await
    }

    /// `compares`: whether the write depends on the key's revision, which is a read.
    pub(crate) async fn may_write_key(&self, key: &[u8], compares: bool) -> Result<(), Problem> {
        self.may(|| {
            let range = KeyRange::key(Bytes::copy_from_slice(key));
            let read = compares.then(|| Permission::Read(range.clone()));
            read.into_iter().chain([Permission::Write(range)]).collect()
        })
        .await
    }

    /// Checks that the caller has the permissions that `needed` returns.
    pub(crate) async fn may(
        &self,
        needed: impl FnOnce() -> Vec<Permission>,
    ) -> Result<(), Problem> {
        let Identity::User(user) = &self.identity else { return Ok(()) };
        let needed = needed();
        let missing = |access: &Access| {
            needed.iter().position(|permission| !access.allows(&user.name, permission))
        };
        let known = user.cluster.access()?;
        if missing(&known).is_some()
            && let Some(missing) = missing(&*current(&user.cluster).await?)
        {
            let reason = match needed[missing] {
                Permission::Read(_) => "may not read these keys",
                Permission::Write(_) => "may not change these keys",
                Permission::Monitor => "needs the permission `monitor`",
                Permission::Operator => "needs the permission `operator`",
                Permission::Admin => "needs the permission `admin`",
            };
            audit::refused(self, reason);
            return Err(Problem::new(Code::Forbidden, format!("the user {} {reason}", user.name)));
        }
        let mut recorded = runtime::lock(&user.used);
        recorded.extend(needed);
        if recorded.len() > USED_MAX {
            // One stream of etcd's API may create watches for ever. From now on it ends with any of the user's
            // permissions.
            let access = user.cluster.access()?;
            recorded.retain(|permission| !access.allows(&user.name, permission));
            recorded.extend(access.permissions(&user.name).cloned());
        }
        Ok(())
    }

    /// Checks that the caller still has its token and the permissions that the request has used.
    pub(crate) fn still_may(&self) -> Result<(), Problem> {
        let cluster = match &self.identity {
            Identity::Owner(token, digest) if !token.has(digest) => {
                return Err(unauthorized(WRONG));
            }
            Identity::Owner(..) | Identity::Anonymous(None) => return Ok(()),
            Identity::Anonymous(Some(cluster)) => cluster,
            Identity::User(user) => &user.cluster,
        };
        // Without a replica there is nothing to protect.
        cluster.access().map_or(Ok(()), |access| self.check(&access))
    }

    fn check(&self, access: &Access) -> Result<(), Problem> {
        let Identity::User(user) = &self.identity else {
            return if access.is_enforced() { Err(unauthorized(MISSING)) } else { Ok(()) };
        };
        match &user.token {
            Some(token) if access.token(token, unix_seconds()).is_none() => {
                return Err(unauthorized(WRONG));
            }
            None if !access.users.contains_key(&*user.name) => return Err(unauthorized(UNKNOWN)),
            _ => {}
        }
        let permissions = runtime::lock(&user.used);
        if permissions.iter().all(|permission| access.allows(&user.name, permission)) {
            return Ok(());
        }
        Err(Problem::new(Code::Forbidden, "the user has lost the permission"))
    }

    /// Waits until the caller loses its token or a permission that the request has used. Cancel safe.
    pub(crate) async fn revoked(&self) -> Problem {
        let cluster = match &self.identity {
            Identity::Owner(token, digest) => {
                token.replaced(digest).await;
                return unauthorized(WRONG);
            }
            Identity::Anonymous(None) => return pending().await,
            Identity::Anonymous(Some(cluster)) => cluster,
            Identity::User(user) => &user.cluster,
        };
        loop {
            // A replica that has stopped ends its streams by itself.
            let Ok(access) = cluster.access() else { return pending().await };
            if let Err(problem) = self.check(&access) {
                return problem;
            }
            let token = self.token().and_then(|token| access.tokens.get(&token));
            let expires = token.map_or(u64::MAX, |token| token.expires);
            // Timers cannot represent every duration.
            let left = expires.saturating_sub(unix_seconds()).clamp(1, 24 * 3600);
            tokio::select! {
                changed = cluster.access_after(&access) => if changed.is_err() {
                    return pending().await;
                },
                () = tokio::time::sleep(Duration::from_secs(left)) => {}
            }
        }
    }
}
