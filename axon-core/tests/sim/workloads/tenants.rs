//! Users who share the cluster. In each round a new, quiet user does a little work while a noisy
//! one floods the table of idempotency keys. The quiet user is then removed.
//!
//! * What the quiet user repeats under its idempotency key is applied once, despite the flood.
//! * It can write only where its role allows.
//! * Once it is removed, it can write nothing, but its lease stays.
//!
//! A *late attempt* is one that has failed or timed out for its client, and is still applied after
//! the client has moved on.

use crate::simulation::Simulation;
use axon_core::access::{Author, Authorization, Edit, PasswordChange, Permission};
use axon_core::internals::Rng;
use axon_core::settings::Change;
use axon_core::{Cluster, Error, KeyRange, LeaseId, Op, OpResult, Rejection, Store};
use futures_util::future::try_join_all;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

const PREFIX: &str = "tenants/";
const ROLE: &str = "tenant";
const NOISY: &str = "noisy";

/// The limit for the idempotency keys of a user.
const IDEMPOTENCY_BYTES: u64 = 64 << 10;
/// The number of keys in a flood, and the length of each. Together they exceed the limit.
const FLOOD_KEYS: u64 = 200;
const FLOOD_KEY_BYTES: usize = 128;
/// How many of them are stored at once.
const FLOOD_WIDTH: usize = 10;
/// The time to live of a lease: longer than any run.
const TTL: Duration = Duration::from_hours(1);

pub struct Tenants {
    pub sim: Arc<Simulation>,
    pub rng: Rng,
}

/// What is left of a user after its removal.
struct Remains {
    lease: Option<LeaseId>,
    has_user: bool,
}

impl Tenants {
    pub async fn run(mut self) {
        self.set_up().await;

        let mut round = 0;
        while !self.sim.is_ending() {
            round += 1;
            self.run_round(round).await;
        }
    }

    /// Creates the roles and the permanent users, and limits the table of idempotency keys.
    async fn set_up(&mut self) {
        let permissions = vec![Permission::Write(KeyRange::prefix(PREFIX))];
        self.edit(Edit::SetRole { name: ROLE.into(), permissions }).await;
        let permissions = vec![Permission::Admin];
        self.edit(Edit::SetRole { name: "admin".into(), permissions }).await;

        self.edit(set_user("root", "admin")).await;
        self.edit(set_user(NOISY, ROLE)).await;

        let limit = |cluster: Cluster| async move {
            cluster.change_settings([Change::IdempotencyBytes(IDEMPOTENCY_BYTES)]).await
        };
        self.sim.retry_on_cluster(&mut self.rng, limit).await;
    }

    /// Returns `None` if the run has failed meanwhile.
    async fn run_round(&mut self, round: u64) -> Option<()> {
        let user = format!("quiet{round}");
        let counter = format!("{PREFIX}{user}/counter");
        let leased = format!("{PREFIX}{user}/leased");
        self.edit(set_user(&user, ROLE)).await;

        let lease = self.grant(&user).await?;
        let work = vec![Op::add(&counter, 1), Op::put_expiring(leased.clone(), "", lease)];
        let first = self.commit(&user, PREFIX, work.clone()).await?;
        self.flood(round).await;
        self.sim.trace.note(format!("{user} repeats its work after a flood"));

        let repeated = self.commit(&user, PREFIX, work.clone()).await?;
        for answer in [first, repeated] {
            if answer != Ok(OpResult::add(1)) {
                self.sim.fail("tenants", format!("{user} has added 1, and gets {answer:?}"));
            }
        }

        let elsewhere = self.commit(&user, "elsewhere", vec![Op::add("elsewhere", 1)]).await?;
        if !matches!(elsewhere, Err(Error::Forbidden { .. })) {
            self.sim.fail("tenants", format!("{user} writes elsewhere: {elsewhere:?}"));
        }

        self.edit(Edit::RemoveUser(user.clone())).await;
        self.sim.trace.note(format!("{user} is removed"));
        let afterwards = self.commit(&user, PREFIX, work).await?;

        let Remains { lease, has_user } = self.remains(&user, &leased).await?;
        match lease {
            Some(lease) => self.revoke(lease).await?,
            None => self.sim.fail("tenants", format!("the lease of {user} has ended early")),
        }

        // A late attempt has created the user again, so its write may have been allowed.
        if has_user {
            return self.edit(Edit::RemoveUser(user)).await;
        }

        if !matches!(afterwards, Err(Error::Unauthenticated { .. })) {
            self.sim.fail("tenants", format!("{user} writes after its removal: {afterwards:?}"));
        }
        Some(())
    }

    async fn remains(&mut self, user: &str, leased_key: &str) -> Option<Remains> {
        let read = |cluster: Cluster| {
            let user = user.to_owned();
            let leased_key = leased_key.to_owned();
            async move {
                let lease = cluster.store().get(leased_key).await?.and_then(|found| found.lease);
                let has_user = cluster.access()?.users.contains_key(&user);
                Ok::<_, Error>(Remains { lease, has_user })
            }
        };
        self.sim.retry_on_cluster(&mut self.rng, read).await
    }

    async fn grant(&mut self, user: &str) -> Option<LeaseId> {
        let grant = |cluster: Cluster| {
            let store = store_of(&cluster, user, PREFIX).with_idempotency_key("lease").unwrap();
            async move { store.leases().grant(None, TTL).await }
        };
        self.sim.retry_on_cluster(&mut self.rng, grant).await
    }

    async fn revoke(&mut self, lease: LeaseId) -> Option<()> {
        let revoke = |cluster: Cluster| async move {
            match cluster.store().leases().revoke(lease).await {
                // An earlier attempt may have revoked it.
                Ok(_) | Err(Error::Rejected(Rejection::LeaseNotFound { .. })) => Ok(()),
                Err(error) => Err(error),
            }
        };
        self.sim.retry_on_cluster(&mut self.rng, revoke).await
    }

    /// Changes users or roles. Returns `None` if the run has failed meanwhile.
    async fn edit(&mut self, edit: Edit) -> Option<()> {
        let edit = |cluster: Cluster| {
            let edit = edit.clone();
            async move {
                match cluster.edit_access(edit).await {
                    // An earlier attempt has removed the user.
                    Err(Error::Rejected(Rejection::UserNotFound)) => Ok(()),
                    result => result,
                }
            }
        };
        self.sim.retry_on_cluster(&mut self.rng, edit).await
    }

    /// Commits `ops` as `user`, who claims the permission for `prefix`, always under the same
    /// idempotency key. Returns the result of the first operation, or the denial. Other errors are
    /// retried.
    async fn commit(
        &mut self,
        user: &str,
        prefix: &str,
        ops: Vec<Op>,
    ) -> Option<Result<OpResult, Error>> {
        let commit = |cluster: Cluster| {
            let store = store_of(&cluster, user, prefix).with_idempotency_key(user).unwrap();
            let txn = store.txn().then(ops.clone());
            async move {
                match txn.commit().await {
                    Ok(mut done) => Ok(Ok(done.results.remove(0))),
                    Err(denial @ (Error::Forbidden { .. } | Error::Unauthenticated { .. })) => {
                        Ok(Err(denial))
                    }
                    Err(error) => Err(error),
                }
            }
        };
        self.sim.retry_on_cluster(&mut self.rng, commit).await
    }

    /// Sends new idempotency keys, which are refused at the limit. Each attempt continues where the
    /// previous one stopped.
    async fn flood(&mut self, round: u64) {
        let stored = Arc::new(AtomicU64::new(0));

        let flood = |cluster: Cluster| {
            let stored = stored.clone();
            async move {
                let store = store_of(&cluster, NOISY, PREFIX);
                let commit = async |number: u64| {
                    let key = format!("{:0FLOOD_KEY_BYTES$}", round * FLOOD_KEYS + number);
                    match store.with_idempotency_key(key)?.txn().commit().await {
                        Err(Error::Rejected(Rejection::LimitReached { .. })) => Ok(()),
                        result => result.map(drop),
                    }
                };

                for first in (stored.load(Ordering::Relaxed)..FLOOD_KEYS).step_by(FLOOD_WIDTH) {
                    stored.store(first, Ordering::Relaxed);
                    try_join_all((first..).take(FLOOD_WIDTH).map(&commit)).await?;
                }
                Ok::<_, Error>(())
            }
        };
        self.sim.retry_on_cluster(&mut self.rng, flood).await;
    }
}

fn set_user(name: &str, role: &str) -> Edit {
    let password = PasswordChange::Replace(Some("hash".into()));
    Edit::SetUser { name: name.into(), password, roles: Some([role.to_owned()].into()) }
}

/// Returns the store that a server gives `user` for a request that writes to `prefix`.
fn store_of(cluster: &Cluster, user: &str, prefix: &str) -> Store {
    let author = Author::User { name: user.into(), token: None };
    let authorization =
        Authorization::new(author, vec![Permission::Write(KeyRange::prefix(prefix))]);
    cluster.store_authorized_by(move || authorization.clone()).as_user(user)
}
