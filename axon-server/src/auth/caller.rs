//! Who sends a request, and what they may do.
//!
//! [`Authenticator::identify`] turns the credentials of a request into a [`Caller`]. Everything here decides at once, by
//! what this replica has applied; [`service`](crate::service) knows when to catch up first. Guarantees:
//!
//! * Without users, the node's own token (`--token-file`) allows everything, and so does its absence. With
//!   users, that token still does; everybody else needs a token of a user.
//! * A replica that does not know the users yet identifies nobody but the holder of that token.
//! * A request keeps its right to go on until it loses a permission that it has used, its named token ends, or its
//!   user signs out. A session that merely ages ends no read.
//! * A write carries its [`Authorization`] into the log, where every replica checks it again.

use super::guard::{FORWARDED_FOR, Token, bearer, unauthorized};
use crate::net::{Client, Encrypted};
use crate::wire::problem::{Code, Problem};
use axon_core::access::{Access, Author, Authorization, Edit, Permission, TokenDigest};
use axon_core::{Cluster, LogIndex};
use axum::http::header::AUTHORIZATION;
use axum::http::{HeaderMap, Request};
use parking_lot::Mutex;
use std::future::pending;
use std::net::IpAddr;
use std::sync::{Arc, Weak};
use std::time::Duration;
use tokio::sync::Semaphore;
use tokio::time::sleep;

/// How precisely the last use of a token is recorded, in seconds.
const USE_SECONDS: u64 = 3600;
/// How many used permissions of one request are recorded one by one.
const USED_MAX: usize = 4096;
/// How often an idle stream is checked, at most. Each sign-in is a change that would wake all streams.
const RECHECK_INTERVAL: Duration = Duration::from_secs(1);

/// Why a request without credentials is refused.
pub(crate) const MISSING: &str = "a token is required: send `Authorization: Bearer TOKEN`";
const WRONG: &str = "the token is invalid or expired";
const UNKNOWN: &str = "no user matches the client certificate's common name";

/// Returns the time in Unix seconds.
pub(crate) fn unix_seconds() -> u64 {
    std::time::UNIX_EPOCH.elapsed().unwrap_or_default().as_secs()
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

/// The client that sent a request.
pub(crate) enum Caller {
    /// Has no valid credentials, and needs some.
    Stranger,
    /// Needs no credentials: may do everything until permissions are enforced.
    Anonymous,
    /// Has the node's own token, and may do everything.
    Owner(Token, TokenDigest),
    User(User),
}

/// A user who has shown a token or a certificate.
pub(crate) struct User {
    name: Arc<str>,
    /// `None`: a certificate.
    token: Option<TokenDigest>,
    is_session: bool,
    checked: Mutex<Checked>,
}

/// What a request has been allowed.
struct Checked {
    /// The permissions that it has used.
    used: Vec<Permission>,
    /// The last state in which it had them.
    access: Weak<Access>,
    /// When its user had last signed out, in the last state that had its session.
    signed_out: LogIndex,
}

impl Authenticator {
    pub(crate) fn new(cluster: Cluster, owner: Option<Token>, launcher: Option<Token>) -> Self {
        Self { cluster, owner, launcher, recording: Arc::new(Semaphore::new(1)) }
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

    /// Reports whether `caller` is the launcher that manages this node.
    #[cfg(feature = "dashboard")]
    pub(crate) fn is_launcher(&self, caller: &Caller) -> bool {
        let Caller::Owner(_, digest) = caller else { return false };
        self.launcher.as_ref().is_some_and(|launcher| launcher.has(digest))
    }

    /// Identifies the sender of `request`.
    pub(crate) fn identify<B>(&self, request: &Request<B>) -> Result<Caller, Problem> {
        let shown = token(request.headers());
        let digest = shown.and_then(Token::digest);
        let mut own = [&self.owner, &self.launcher].into_iter().flatten();
        if let Some(digest) = digest
            && let Some(own) = own.find(|own| own.has(&digest))
        {
            return Ok(Caller::Owner(own.clone(), digest));
        }
        let certified = request.extensions().get::<Encrypted>().and_then(|it| it.client.as_deref());
        if self.owner.is_some() && shown.is_none() && certified.is_none() {
            return Err(unauthorized(MISSING));
        }
        let access = self.cluster.access()?;
        if !access.is_enforced() {
            let is_wrong = self.owner.is_some() && shown.is_some();
            return if is_wrong { Err(unauthorized(WRONG)) } else { Ok(Caller::Anonymous) };
        }
        let (name, is_session) = match (shown, certified) {
            (None, None) => return Err(unauthorized(MISSING)),
            (None, Some(name)) => (name, false),
            (Some(_), _) => {
                let digest = digest.ok_or_else(|| unauthorized(WRONG))?;
                let token = access.token(&digest, unix_seconds());
                let token = token.ok_or_else(|| unauthorized(WRONG))?;
                if token.name.is_some() {
                    self.record_use(digest, token.used);
                }
                (&*token.user, token.name.is_none())
            }
        };
        let signed_out = access.users.get(name).ok_or_else(|| unauthorized(UNKNOWN))?.signed_out;
        let checked = Checked { used: Vec::new(), access: Arc::downgrade(&access), signed_out };
        let checked = Mutex::new(checked);
        Ok(Caller::User(User { name: name.into(), token: digest, is_session, checked }))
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

/// Returns the token of a request. Clients of etcd send it as `token`, or over the JSON gateway without a scheme.
fn token(headers: &HeaderMap) -> Option<&[u8]> {
    bearer(headers).or_else(|| {
        let value = headers.get("token").or_else(|| headers.get(AUTHORIZATION))?.as_bytes();
        (!value.contains(&b' ')).then_some(value)
    })
}

impl Caller {
    /// Returns the name of the user, if it is one.
    pub(crate) fn name(&self) -> Option<&Arc<str>> {
        if let Self::User(user) = self { Some(&user.name) } else { None }
    }

    /// Reports whether it is the user `name`.
    pub(crate) fn is(&self, name: &str) -> bool {
        self.name().is_some_and(|own| **own == *name)
    }

    pub(crate) fn is_stranger(&self) -> bool {
        matches!(self, Self::Stranger)
    }

    /// Returns the token of a user who has signed in.
    pub(crate) fn session(&self) -> Option<TokenDigest> {
        match self {
            Self::User(user) if user.is_session => user.token,
            _ => None,
        }
    }

    /// Returns the token of a user.
    fn token(&self) -> Option<TokenDigest> {
        if let Self::User(user) = self { user.token } else { None }
    }

    /// Returns whose share of the budgets it uses.
    pub(crate) fn client(&self, address: IpAddr) -> Client {
        self.name().map_or_else(|| Client::at(address), |name| Client::User(name.clone()))
    }

    /// Returns the author that its commands name.
    pub(crate) fn author(&self) -> Author {
        match self {
            Self::Stranger | Self::Anonymous => Author::Anonymous,
            Self::Owner(..) => Author::Trusted,
            Self::User(user) => Author::User { name: (*user.name).into(), token: user.token },
        }
    }

    /// Returns the permissions that the request has used so far.
    pub(crate) fn used(&self) -> Vec<Permission> {
        if let Self::User(user) = self { user.checked.lock().used.clone() } else { Vec::new() }
    }

    /// Returns what must hold for a write that needs the permissions `needed`.
    pub(crate) fn authorization(
        &self,
        cluster: &Cluster,
        needed: Vec<Permission>,
    ) -> Authorization {
        let author = self.author();
        if self.name().is_none() {
            // Nobody else has permissions to lose.
            return Authorization::new(author, Vec::new());
        }

        match cluster.access() {
            Ok(access) => access.authorization(author, needed),
            Err(_) => Authorization::new(author, needed),
        }
    }

    /// Checks that it has the permissions `needed`, and records that the request depends on them.
    pub(crate) fn check(&self, cluster: &Cluster, needed: &[Permission]) -> Result<(), Problem> {
        let user = match self {
            Self::Stranger if !needed.is_empty() => return Err(unauthorized(MISSING)),
            Self::User(user) => user,
            _ => return Ok(()),
        };
        let access = cluster.access()?;
        if let Some(missing) = needed.iter().find(|needed| !access.allows(&user.name, needed)) {
            // A user who was removed a moment ago lacks more than a permission.
            user.recheck(&access)?;

            let reason = match missing {
                Permission::Read(_) => "may not read these keys",
                Permission::Write(_) => "may not write these keys",
                Permission::Monitor => "needs the permission `monitor`",
                Permission::Operator => "needs the permission `operator`",
                Permission::Admin => "needs the permission `admin`",
            };
            return Err(Problem::new(Code::Forbidden, format!("the user {} {reason}", user.name)));
        }
        let all = &mut user.checked.lock().used;
        all.extend_from_slice(needed);
        if all.len() > USED_MAX {
            // One stream of etcd's API may create watches for ever. From now on it ends with any of the user's
            // permissions.
            all.retain(|permission| !access.allows(&user.name, permission));
            all.extend(access.permissions(&user.name).cloned());
        }
        Ok(())
    }

    /// Checks that the request may go on. Cheap while users, roles and tokens stay the same.
    pub(crate) fn recheck(&self, cluster: &Cluster) -> Result<(), Problem> {
        match self {
            Self::Owner(token, digest) if !token.has(digest) => Err(unauthorized(WRONG)),
            Self::Anonymous if cluster.access()?.is_enforced() => Err(unauthorized(MISSING)),
            Self::User(user) => user.recheck(&cluster.access()?),
            _ => Ok(()),
        }
    }

    /// Waits until [`recheck`](Self::recheck) fails, or a named token expires. Cancel safe.
    pub(crate) async fn revoked(&self, cluster: &Cluster) -> Problem {
        match self {
            Self::Stranger => return pending().await,
            Self::Owner(token, digest) => {
                token.replaced(digest).await;
                return unauthorized(WRONG);
            }
            Self::Anonymous | Self::User(_) => {}
        }
        loop {
            let (changed, expires) = match cluster.access() {
                Ok(access) => (cluster.access_after(&access), self.expires(&access)),
                Err(error) => return error.into(),
            };
            if let Err(problem) = self.recheck(cluster) {
                return problem;
            }
            let left = expires.saturating_sub(unix_seconds());
            if left == 0 {
                return unauthorized(WRONG);
            }
            sleep(RECHECK_INTERVAL).await;
            // Timers cannot represent every duration.
            let left = Duration::from_secs(left.min(24 * 3600)).saturating_sub(RECHECK_INTERVAL);
            let _ = tokio::time::timeout(left, changed).await;
        }
    }

    /// Returns when its named token expires, in Unix seconds.
    fn expires(&self, access: &Access) -> u64 {
        let token = self.token().and_then(|digest| access.tokens.get(&digest));
        token.filter(|token| token.name.is_some()).map_or(u64::MAX, |token| token.expires)
    }
}

impl User {
    fn recheck(&self, access: &Arc<Access>) -> Result<(), Problem> {
        let mut checked = self.checked.lock();
        if checked.access.as_ptr() == Arc::as_ptr(access) {
            return Ok(());
        }
        let gone = || unauthorized(if self.token.is_some() { WRONG } else { UNKNOWN });
        let signed_out = access.users.get(&*self.name).ok_or_else(gone)?.signed_out;
        let has_token = self.token.is_none_or(|token| access.tokens.contains_key(&token));
        let has_aged = self.is_session && signed_out == checked.signed_out;
        if !has_token && !has_aged {
            return Err(gone());
        }
        if !checked.used.iter().all(|permission| access.allows(&self.name, permission)) {
            return Err(Problem::new(Code::Forbidden, "the user's permission was revoked"));
        }
        (checked.access, checked.signed_out) = (Arc::downgrade(access), signed_out);
        Ok(())
    }
}
