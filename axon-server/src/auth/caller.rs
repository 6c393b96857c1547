//! Who sends a request, and what they may do.
//!
//! [`Authenticator::identify`] turns the credentials of a request into a [`Caller`]. All decisions
//! here are immediate, and rest on what this replica has applied; [`service`](crate::service) knows
//! when to catch up first.
//!
//! A user authenticates with a client certificate, a login token, or a named token (for programs).
//! Guarantees:
//!
//! * The node's own token (`--token-file`) allows everything. Without it, a client needs the
//!   credentials of a user, unless the node has no token and the cluster has no users.
//! * A replica that does not know the users yet, because it has not joined, identifies nobody but
//!   the holder of the node's token.
//! * A running request may continue until it loses a permission that it has used, its named token
//!   ends, or its user signs out. A login token that merely expires ends no read.
//! * A write carries its [`Authorization`] into the log, where every replica checks it again.

use super::guard::{BearerToken, FORWARDED_FOR, bearer, unauthorized};
use crate::net::{ClientId, Encrypted};
use crate::wire::problem::{Code, Problem};
use axon_core::access::{Access, Author, Authorization, Edit, Permission, TokenDigest};
use axon_core::wire::problem::subcode;
use axon_core::{Cluster, LogIndex};
use axum::http::header::AUTHORIZATION;
use axum::http::{HeaderMap, Request};
use parking_lot::Mutex;
use std::collections::BTreeSet;
use std::future::pending;
use std::net::IpAddr;
use std::sync::{Arc, Weak};
use std::time::Duration;
use tokio::time::sleep;

/// The most tokens whose use is being recorded at a time.
const RECORDINGS_MAX: usize = 16;
/// How many bytes of used permissions one request records one by one.
const USED_BYTES_MAX: usize = 16 << 10;
/// The shortest time between two checks of an idle stream. Each sign-in is a change of access, and
/// would otherwise wake all streams.
const RECHECK_INTERVAL: Duration = Duration::from_secs(1);
/// The longest time between two such checks. Timers cannot represent every duration.
const RECHECK_INTERVAL_MAX: Duration = Duration::from_hours(24);

const INVALID_TOKEN: &str = "the token is invalid or expired";
const UNKNOWN_USER: &str =
    "the client certificate must have exactly one common name, which must be a user name";

fn credentials_required() -> Problem {
    let problem = unauthorized("a token is required: send `Authorization: Bearer TOKEN`");
    problem.with_subcode(subcode::CREDENTIALS_REQUIRED)
}

/// Returns the time in Unix seconds.
pub(crate) fn unix_seconds() -> u64 {
    std::time::UNIX_EPOCH.elapsed().unwrap_or_default().as_secs()
}

/// Identifies the clients of a node.
pub(crate) struct Authenticator {
    cluster: Cluster,
    /// The node's own token.
    owner: Option<BearerToken>,
    /// The token of the launcher that manages the node. Unlike `owner`, it does not make tokens
    /// mandatory for other clients.
    launcher: Option<BearerToken>,
    /// The tokens whose use is being recorded.
    recording: Arc<Mutex<BTreeSet<TokenDigest>>>,
}

/// The client that sent a request.
pub(crate) enum Caller {
    /// Has no valid credentials, and needs some.
    Unauthenticated,
    /// Needs no credentials: may do everything until permissions are enforced.
    Anonymous,
    /// Has the node's own token or the launcher's, and may do everything. The digest is that of the
    /// presented text, which stops being valid when the token is replaced.
    Owner(BearerToken, TokenDigest),
    User(AuthUser),
}

/// A user who has presented a token or a client certificate.
pub(crate) struct AuthUser {
    name: Arc<str>,
    proof: Proof,
    checked: Mutex<Checked>,
}

/// How a user has authenticated.
#[derive(Clone, Copy)]
enum Proof {
    Certificate,
    /// The token of a sign-in.
    LoginToken(TokenDigest),
    NamedToken(TokenDigest),
}

impl Proof {
    fn token(self) -> Option<TokenDigest> {
        match self {
            Self::Certificate => None,
            Self::LoginToken(digest) | Self::NamedToken(digest) => Some(digest),
        }
    }
}

/// The result of the last check of a running request.
struct Checked {
    /// The permissions that the request has used.
    used: Vec<Permission>,
    /// The bytes that were added to `used` since it was last shortened.
    added_bytes: usize,
    /// The state of users, roles and tokens that it was checked against.
    access: Weak<Access>,
    /// When its user had last signed out, according to that state.
    signed_out: LogIndex,
}

impl Authenticator {
    pub(crate) fn new(
        cluster: Cluster,
        owner: Option<BearerToken>,
        launcher: Option<BearerToken>,
    ) -> Self {
        Self { cluster, owner, launcher, recording: Arc::default() }
    }

    /// Returns the address of the client: the one that the launcher reports if it forwards the
    /// request, and otherwise `address`.
    pub(crate) fn address(&self, headers: &HeaderMap, address: IpAddr) -> IpAddr {
        self.forwarded_address(headers).unwrap_or(address)
    }

    fn forwarded_address(&self, headers: &HeaderMap) -> Option<IpAddr> {
        let launcher = self.launcher.as_ref()?;
        let header = headers.get(FORWARDED_FOR)?.to_str().ok()?;
        let (token, client) = header.split_once(' ')?;

        let client = client.parse().ok()?;
        if launcher.is(token.as_bytes()) { Some(client) } else { None }
    }

    /// Reports whether `caller` is the launcher that manages this node.
    #[cfg(feature = "dashboard")]
    pub(crate) fn is_launcher(&self, caller: &Caller) -> bool {
        let Caller::Owner(_, digest) = caller else { return false };
        self.launcher.as_ref().is_some_and(|launcher| launcher.has(digest))
    }

    /// Identifies the sender of `request`. The use of a token is recorded in the background.
    pub(crate) fn identify<B>(&self, request: &Request<B>) -> Result<Caller, Problem> {
        let token = presented_token(request.headers());
        let digest = token.and_then(BearerToken::digest);
        let encrypted = request.extensions().get::<Encrypted>();
        let common_name = encrypted.and_then(|encrypted| encrypted.client.as_deref());

        // These two cases do not depend on the users, which a joining replica does not know yet.
        if let Some(digest) = digest
            && let Some(own) = self.own_token(&digest)
        {
            return Ok(Caller::Owner(own.clone(), digest));
        }
        let has_credentials = token.is_some() || common_name.is_some();
        if self.owner.is_some() && !has_credentials {
            return Err(credentials_required());
        }

        // While authentication is off, a node without a token of its own ignores tokens. On any
        // other, users keep their tokens and permissions, or the administrator who has turned it
        // off would be locked out.
        let access = self.cluster.access()?;
        let must_check_token = self.owner.is_some() && token.is_some();
        if !access.is_enforced() && !must_check_token {
            return Ok(Caller::Anonymous);
        }

        // A token takes precedence over a certificate.
        let user = if token.is_some() {
            let digest = digest.ok_or_else(|| unauthorized(INVALID_TOKEN))?;
            self.user_with_token(&access, digest)?
        } else {
            let name = common_name.ok_or_else(credentials_required)?;
            AuthUser::new(&access, name, Proof::Certificate)?
        };
        Ok(Caller::User(user))
    }

    /// Returns the node's or the launcher's token, if `digest` belongs to one of them.
    fn own_token(&self, digest: &TokenDigest) -> Option<&BearerToken> {
        [&self.owner, &self.launcher].into_iter().flatten().find(|own| own.has(digest))
    }

    fn user_with_token(
        &self,
        access: &Arc<Access>,
        digest: TokenDigest,
    ) -> Result<AuthUser, Problem> {
        let now = unix_seconds();
        let token = access.token(&digest, now).ok_or_else(|| unauthorized(INVALID_TOKEN))?;
        if token.should_record_use(now) {
            self.record_use(digest, now);
        }

        let proof = if token.name.is_some() {
            Proof::NamedToken(digest)
        } else {
            Proof::LoginToken(digest)
        };
        AuthUser::new(access, &token.user, proof)
    }

    /// Records in the background that a token was used `at` this time. If that is skipped or fails,
    /// the next request tries again.
    fn record_use(&self, digest: TokenDigest, at: u64) {
        let mut running = self.recording.lock();
        if running.len() >= RECORDINGS_MAX || !running.insert(digest) {
            return;
        }

        let cluster = self.cluster.clone();
        let recording = self.recording.clone();
        tokio::spawn(async move {
            let _ = cluster.edit_access(Edit::RecordUse { digest, at }).await;
            recording.lock().remove(&digest);
        });
    }
}

/// Returns the token of a request.
fn presented_token(headers: &HeaderMap) -> Option<&[u8]> {
    if let Some(token) = bearer(headers) {
        return Some(token);
    }

    // Clients of etcd send it as `token`, or over the JSON gateway without a scheme.
    let value = headers.get("token").or_else(|| headers.get(AUTHORIZATION))?.as_bytes();
    let has_scheme = value.contains(&b' ');
    if has_scheme { None } else { Some(value) }
}

impl Caller {
    /// Returns the name of the caller, if it is a user.
    pub(crate) fn name(&self) -> Option<&Arc<str>> {
        if let Self::User(user) = self { Some(&user.name) } else { None }
    }

    /// Reports whether the caller is the user `name`.
    pub(crate) fn is(&self, name: &str) -> bool {
        self.name().is_some_and(|own| **own == *name)
    }

    pub(crate) fn is_unauthenticated(&self) -> bool {
        matches!(self, Self::Unauthenticated)
    }

    /// Returns the token of a user who has signed in.
    pub(crate) fn login_token(&self) -> Option<TokenDigest> {
        match self {
            Self::User(AuthUser { proof: Proof::LoginToken(digest), .. }) => Some(*digest),
            _ => None,
        }
    }

    /// Returns the client whose share of the budgets the caller uses.
    pub(crate) fn client(&self, address: IpAddr) -> ClientId {
        self.name().map_or_else(|| ClientId::at(address), |name| ClientId::User(name.clone()))
    }

    /// Returns the author that the caller's commands name.
    pub(crate) fn author(&self) -> Author {
        match self {
            Self::Unauthenticated | Self::Anonymous => Author::Anonymous,
            Self::Owner(..) => Author::Trusted,
            Self::User(user) => {
                Author::User { name: (*user.name).into(), token: user.proof.token() }
            }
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
            // Only users have permissions to lose.
            return Authorization::new(author, Vec::new());
        }

        // The users are needed only to shorten a long list, so the full list is a valid fallback.
        match cluster.access() {
            Ok(access) => access.authorization(author, needed),
            Err(_) => Authorization::new(author, needed),
        }
    }

    /// Checks that the caller has the permissions `needed`, and records that the request depends on
    /// them.
    pub(crate) fn check(&self, cluster: &Cluster, needed: &[Permission]) -> Result<(), Problem> {
        let user = match self {
            Self::Unauthenticated if !needed.is_empty() => return Err(credentials_required()),
            Self::User(user) => user,
            _ => return Ok(()),
        };

        let access = cluster.access()?;
        if let Some(missing) = access.first_missing(&user.name, needed) {
            // A user who was removed a moment ago is told that, not which permission is missing.
            user.recheck(&access)?;
            return Err(user.forbidden(missing));
        }

        user.record_used(&access, needed);
        Ok(())
    }

    /// Checks that the request may continue. Cheap while users, roles and tokens stay the same.
    pub(crate) fn recheck(&self, cluster: &Cluster) -> Result<(), Problem> {
        match self {
            Self::Owner(token, digest) if !token.has(digest) => Err(unauthorized(INVALID_TOKEN)),
            Self::Anonymous if cluster.access()?.is_enforced() => Err(credentials_required()),
            Self::User(user) => user.recheck(&cluster.access()?),
            _ => Ok(()),
        }
    }

    /// Waits until [`recheck`](Self::recheck) fails, or a named token expires. Cancel safe.
    pub(crate) async fn revoked(&self, cluster: &Cluster) -> Problem {
        match self {
            Self::Unauthenticated => return pending().await,
            Self::Owner(token, digest) => {
                token.replaced(digest).await;
                return unauthorized(INVALID_TOKEN);
            }
            Self::Anonymous | Self::User(_) => {}
        }

        loop {
            // `changed` waits for any state after this one, so no change after the check is missed.
            let (changed, expires) = match cluster.access() {
                Ok(access) => (cluster.access_after(&access), self.expires(&access)),
                Err(error) => return error.into(),
            };
            if let Err(problem) = self.recheck(cluster) {
                return problem;
            }

            let seconds_left = expires.saturating_sub(unix_seconds());
            if seconds_left == 0 {
                return unauthorized(INVALID_TOKEN);
            }

            // Pause first, so that a burst of changes causes one check. Then wait for a change, or
            // until the token expires.
            let wait_max = Duration::from_secs(seconds_left).min(RECHECK_INTERVAL_MAX);
            sleep(RECHECK_INTERVAL).await;
            let _ = tokio::time::timeout(wait_max.saturating_sub(RECHECK_INTERVAL), changed).await;
        }
    }

    /// Returns when the caller's named token expires, in Unix seconds; `u64::MAX` if it has none.
    fn expires(&self, access: &Access) -> u64 {
        let Self::User(AuthUser { proof: Proof::NamedToken(digest), .. }) = self else {
            return u64::MAX;
        };
        access.tokens.get(digest).map_or(u64::MAX, |token| token.expires)
    }
}

impl AuthUser {
    /// Fails if there is no user `name`.
    fn new(access: &Arc<Access>, name: &str, proof: Proof) -> Result<Self, Problem> {
        let signed_out =
            access.users.get(name).ok_or_else(|| unauthorized(UNKNOWN_USER))?.signed_out;
        let checked = Checked {
            used: Vec::new(),
            added_bytes: 0,
            access: Arc::downgrade(access),
            signed_out,
        };
        Ok(Self { name: name.into(), proof, checked: Mutex::new(checked) })
    }

    fn forbidden(&self, missing: &Permission) -> Problem {
        let reason = match missing {
            Permission::Read(_) => "may not read these keys",
            Permission::Write(_) => "may not write these keys",
            Permission::Monitor => "needs the `monitor` permission",
            Permission::Operator => "needs the `operator` permission",
            Permission::Admin => "needs the `admin` permission",
        };
        Problem::new(Code::Forbidden, format!("the user {} {reason}", self.name))
    }

    /// Records that the request depends on `permissions`.
    fn record_used(&self, access: &Access, permissions: &[Permission]) {
        let bytes = |permission: &Permission| size_of::<Permission>() + permission.key_bytes();
        let checked = &mut *self.checked.lock();
        checked.used.extend_from_slice(permissions);
        checked.added_bytes += permissions.iter().map(bytes).sum::<usize>();
        if checked.added_bytes <= USED_BYTES_MAX {
            return;
        }

        // One stream of etcd's API may create watches without end. To bound the list, the user's
        // own permissions replace those that they cover, so the stream ends if any of them is
        // revoked. Their keys are shared with the roles.
        let mut shortened = access.permissions_for(&self.name, &checked.used);

        // An earlier permission may be lost by now, and the next check must still notice that.
        let earlier = &checked.used[..checked.used.len() - permissions.len()];
        shortened.extend(earlier.iter().filter(|used| !access.allows(&self.name, used)).cloned());

        checked.used = shortened;
        checked.added_bytes = 0;
    }

    /// Checks that the user still exists, and has the credentials and permissions that it has used.
    fn recheck(&self, access: &Arc<Access>) -> Result<(), Problem> {
        // Each change of access makes a new `Arc`, and the `Weak` keeps the old address from being
        // reused. So the same address means the same state.
        let mut checked = self.checked.lock();
        if checked.access.as_ptr() == Arc::as_ptr(access) {
            return Ok(());
        }

        let invalid = || match self.proof {
            Proof::Certificate => unauthorized(UNKNOWN_USER),
            Proof::LoginToken(_) | Proof::NamedToken(_) => unauthorized(INVALID_TOKEN),
        };
        let signed_out = access.users.get(&*self.name).ok_or_else(invalid)?.signed_out;
        let is_valid = match self.proof {
            Proof::Certificate => true,
            Proof::NamedToken(digest) => access.tokens.contains_key(&digest),
            // A login token that is gone although its user has not signed out has merely expired.
            Proof::LoginToken(digest) => {
                access.tokens.contains_key(&digest) || signed_out == checked.signed_out
            }
        };
        if !is_valid {
            return Err(invalid());
        }

        if access.first_missing(&self.name, &checked.used).is_some() {
            return Err(Problem::new(Code::Forbidden, "the user's permission was revoked"));
        }

        checked.access = Arc::downgrade(access);
        checked.signed_out = signed_out;
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used, reason = "tests")]
    use super::*;
    use axon_core::KeyRange;
    use axon_core::access::PasswordChange;

    #[tokio::test]
    async fn the_used_permissions_are_bounded_and_still_notice_a_revocation() {
        let directory = tempfile::tempdir().unwrap();
        let cluster = Cluster::open(directory.path()).await.unwrap();
        let read = |prefix: &str| Permission::Read(KeyRange::prefix(prefix));
        let grant = async |prefixes: [&str; 2]| {
            let permissions = prefixes.map(read).into_iter().chain([Permission::Admin]).collect();
            cluster.edit_access(Edit::SetRole { name: "r".into(), permissions }).await.unwrap();
        };
        grant(["a/", "unused/"]).await;

        let password = PasswordChange::Replace(Some("hash".into()));
        let roles = Some(["r".to_owned()].into());
        cluster.edit_access(Edit::SetUser { name: "ada".into(), password, roles }).await.unwrap();
        let user = AuthUser::new(&cluster.access().unwrap(), "ada", Proof::Certificate).unwrap();
        let caller = Caller::User(user);

        let read_long_keys = |prefix: &str| {
            for number in 0..100 {
                caller.check(&cluster, &[read(&format!("{prefix}{number:04000}"))]).unwrap();
            }
            let bytes: usize = caller.used().iter().map(Permission::key_bytes).sum();
            assert!(bytes <= 2 * USED_BYTES_MAX, "{bytes} bytes");
        };
        read_long_keys("a/");
        grant(["a/", "b/"]).await;
        caller.recheck(&cluster).unwrap();

        grant(["b/", "c/"]).await;
        read_long_keys("b/");
        caller.recheck(&cluster).unwrap_err();
    }
}
