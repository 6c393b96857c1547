//! A new cluster from the backup of another store, such as a snapshot of etcd.
//!
//! It is a [migration](crate::migration) into a state that no replica has open.

use super::{PendingRestore, RestoreTarget, Restored};
use crate::access::Accounts;
use crate::config::Config;
use crate::error::Error;
use crate::machine::commands::{
    Bootstrap, CLUSTER_VERSION, ChangeSettings, Command, Migrate, Outcome,
};
use crate::migration::{BATCH_COST, Migration, REVISION_MAX, SourceChange, Step};
use crate::raft::engine::offline::Replayer;
use crate::runtime;
use crate::settings::{self, Settings};
use crate::store::unexpected;
use crate::types::{ClusterId, LeaseId, Limits, NodeId, Revision};
use std::collections::BTreeMap;

/// The leases in one batch.
const BATCH_LEASES: usize = 1_000;

/// The contents of another store.
#[derive(Debug)]
pub struct ForeignStore<Changes> {
    /// Its revision.
    pub revision: Revision,
    /// The changes that lead to its keys, in the order of their revisions.
    pub changes: Changes,
    /// Its leases, each with its time to live in milliseconds.
    pub leases: BTreeMap<LeaseId, u64>,
    /// Its users and roles.
    pub accounts: Accounts,
}

/// See `Builder::restore_foreign`.
pub(crate) async fn restore_foreign(
    store: ForeignStore<impl Iterator<Item = Result<SourceChange, Error>>>,
    target: RestoreTarget,
) -> Result<Restored, Error> {
    store.accounts.check_new_names()?;
    target.options.check_users(store.accounts.users.len())?;

    let restore = PendingRestore::begin(target)?;
    let replayer = Replayer::open(restore.storage.state.clone(), Config::default()).await?;

    // The replayer is finished even after an error: nothing may write to the files any more when
    // they are removed.
    let mut loader = Loader { replayer, limits: Settings::default().limits };
    let revision = store.revision;
    let result = loader.load(store).await;
    let finished = loader.replayer.finish().await.map(drop);
    result?;
    finished?;

    let mut restored = restore.finish()?;

    // The contents describe the other store, not the state that the migration has made up.
    restored.contents.revision = revision;
    restored.contents.cluster_id = None;
    Ok(restored)
}

/// Applies the steps of the migration.
struct Loader {
    replayer: Replayer,
    /// The current limits of the new cluster.
    limits: Limits,
}

impl Loader {
    async fn load(
        &mut self,
        store: ForeignStore<impl Iterator<Item = Result<SourceChange, Error>>>,
    ) -> Result<(), Error> {
        let cluster_id = ClusterId(runtime::random_u128());
        let settings = Settings::default();
        let bootstrap = Bootstrap {
            cluster_id,
            cluster_version: CLUSTER_VERSION,
            last_node_id: NodeId(0),
            settings,
        };
        self.execute(bootstrap.into()).await?;

        // The start revision is the first revision whose history is complete. A restore keeps no
        // history, so all revisions are below it.
        let migration = Migration { source: 0, start_revision: REVISION_MAX };
        self.migrate(Step::Begin { migration, revision: Revision::INITIAL }).await?;

        let mut changes = Vec::new();
        let mut cost = 0;
        for change in store.changes {
            let change = change?;
            self.raise_limits(&change).await?;

            cost += change.cost();
            let revision = change.revision();
            changes.push(change);
            if cost >= BATCH_COST {
                self.apply(std::mem::take(&mut changes), revision).await?;
                cost = 0;
            }
        }
        self.apply(changes, store.revision).await?;

        for leases in Vec::from_iter(store.leases).chunks(BATCH_LEASES) {
            let granted = leases.iter().copied().collect();
            self.migrate(Step::Leases { granted, ended: [].into() }).await?;
        }

        let revision = self.replayer.view().revision();
        self.migrate(Step::Finish { revision, accounts: store.accounts }).await
    }

    /// Applies `changes` up to the revision `last`. A large revision may take several batches, each
    /// of which must raise the store's revision, so that may run ahead of `last`. This does no
    /// harm, because the restore ends by setting a new revision.
    async fn apply(&mut self, changes: Vec<SourceChange>, last: Revision) -> Result<(), Error> {
        let after = self.replayer.view().revision();
        self.migrate(Step::Apply { after, upto: last.max(after.next()), changes }).await
    }

    /// Raises the limits of the new cluster, if `change` exceeds them.
    async fn raise_limits(&mut self, change: &SourceChange) -> Result<(), Error> {
        let key_bytes_max = self.limits.key_bytes_max.max(change.key().len());
        let value_bytes_max = self.limits.value_bytes_max.max(change.value_bytes());

        let needed = Limits { key_bytes_max, value_bytes_max };
        if needed == self.limits {
            return Ok(());
        }
        self.limits = needed;

        let changes = vec![
            settings::Change::KeyBytesMax(key_bytes_max),
            settings::Change::ValueBytesMax(value_bytes_max),
        ];
        self.check_and_execute(ChangeSettings { changes }.into()).await
    }

    async fn migrate(&mut self, step: Step) -> Result<(), Error> {
        self.check_and_execute(Migrate { step }.into()).await
    }

    async fn check_and_execute(&mut self, command: Command) -> Result<(), Error> {
        command.check(&self.limits)?;
        self.execute(command).await
    }

    async fn execute(&mut self, command: Command) -> Result<(), Error> {
        match self.replayer.execute(command).await? {
            Outcome::Done => Ok(()),
            Outcome::Rejected(rejection) => Err(rejection.into()),
            other => Err(unexpected(&other)),
        }
    }
}
