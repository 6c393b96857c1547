//! The deterministic state machine: applies committed commands to the rows of the store.
//!
//! This module has what commands share: rows, edits of keys, leases and sessions. The commands
//! themselves are in [`commands`](crate::machine::commands). Nothing here knows about Raft or
//! disks. Given the same rows and commands, every replica makes the same changes:
//!
//! * Commands read only through the [meter](meter) and write only into the [`WriteBatch`]. A
//!   command is rolled back if it costs more than its cost limit, or if what it writes breaks a
//!   size limit or a quota.
//! * Limits and quotas are checked after the lookup of the command's session and idempotency key.
//!   So they never reject the retry of a command that was applied.
//! * Nothing iterates a hash map, reads a clock or draws a random number.
//! * The state in memory ([`StateMachine`]) is a function of the log alone:
//!   [`StateMachine::load`] rebuilds an equal one from the rows of a checkpoint.
//! * What is written depends on the log up to an index, never on which entries a replica applies
//!   together (an apply batch).
//!
//! An empty store is at revision 1, as in etcd, whose clients reject 0. A write increments the
//! revision by one, however many keys it changes ([`kv`]).
//!
//! The tables that all users share (sessions, leases and idempotency keys) are charged to the user
//! who adds to them. These sums are only in memory, and are rebuilt from the rows.
//!
//! The `system` table has the sessions, leases, users, quotas, settings and idempotency keys: the
//! first byte of a row's key tells its kind. Every row except a value begins with the version byte
//! of its layout ([`rows`]).

mod abort;
pub mod access;
pub mod clock;
pub mod commands;
pub mod deadlines;
pub mod deletions;
mod invariants;
pub mod key_queues;
pub mod kv;
pub mod leases;
pub mod lock_keys;
mod lock_rules;
pub(crate) mod metadata;
pub mod meter;
pub mod nodes;
pub mod quotas;
pub(crate) mod rebuild;
pub mod revision_times;
pub mod rows;
pub mod service_versions;
pub mod session;
pub mod settings;
pub mod values;
pub mod wall_clock;

pub use metadata::Metadata;

use crate::access::{Access, Permission};
use crate::error::{Rejection, StorageError};
use crate::machine::commands::{
    Command, CommandResult, HashComparison, LoggedCommand, Outcome, RecordArchive,
};
use crate::runtime::codec;
use crate::settings::Settings;
use crate::sizes::Sizes;
use crate::storage::{Result, Row, Table};
use crate::types::{KeyRange, LogIndex, Revision};
use abort::Abort;
use bytes::{Bytes, BytesMut};
use clock::Stamp;
use deadlines::ExpiredKeys;
use key_queues::KeyQueues;
use leases::LeaseCounts;
use meter::{MeteredRows, RANGE_PERMISSION_COST, keyed_row_cost, row_cost};
use nodes::Joiners;
use quotas::QuotaTracker;
use session::Sessions;
use settings::StoredSettings;
use std::ops::{Bound, Range};
use std::sync::{Arc, LazyLock};
use values::ValueChange;

/// Reads the current rows, which include the changes of all earlier commands.
pub trait ReadRows {
    /// Reads one row.
    fn get(&self, table: Table, key: &Bytes) -> Result<Option<Bytes>>;

    /// Reads the rows between two bounds, in key order and lazily.
    fn scan(
        &self,
        table: Table,
        start: Bound<&[u8]>,
        end: Bound<&[u8]>,
    ) -> Result<Box<dyn Iterator<Item = Result<Row>> + '_>>;
}

/// One change of a row. It includes the old row, which must be subtracted from the state hash.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct RowUpdate {
    /// The row's table.
    pub table: Table,
    /// The row's key.
    pub key: Bytes,
    /// The row before the change; `None`: there was none.
    pub old: Option<Bytes>,
    /// The row after the change; `None`: it is deleted.
    pub new: Option<Bytes>,
}

/// The changes that commands make.
#[derive(Debug, Default)]
pub struct WriteBatch {
    /// The changes, oldest first. The caller drains them after each command, so that the next one
    /// reads them through [`ReadRows`].
    pub changes: Vec<RowUpdate>,
    /// The changes of the table `values`, which the caller drains likewise.
    pub values: Vec<ValueChange>,
    /// The last command's request about the hash of the state. Taken with the changes.
    pub hash_request: Option<HashRequest>,
    /// The advisory lock that the last command has announced. Taken with the changes.
    pub advisory_lock: Option<commands::AnnouncedLock>,
    /// The user who makes the changes of this command, if known.
    pub author: Option<Bytes>,
    /// The position of this command in its log entry.
    pub position: usize,
    /// The number of keys before this command.
    pub store_keys: u64,
    /// The revision at which a restore stops, even in the middle of an expiry of leases. A step of
    /// a migration is not cut short there: if the old cluster has rejected the whole step, the
    /// restore might otherwise accept its first part.
    pub(crate) last_revision: Option<Revision>,
    /// Bytes of key-values that the outcomes of this log entry may still carry.
    answer_bytes_left: usize,
    /// The buffer from which [`row`](Self::row) allocates.
    chunk: BytesMut,
}

/// A request of a command about the hash of the state, which this module does not compute.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum HashRequest {
    /// Record the hash at this entry.
    Record,
    /// Compare the recorded hash with those of all members, some of which differ.
    Compare(HashComparison),
}

/// Rows are allocated from chunks of this size, dozens from each. A row keeps its whole chunk
/// alive, so chunks must stay small.
const CHUNK_BYTES: usize = 32 << 10;

impl WriteBatch {
    /// Records a change.
    pub fn change(&mut self, table: Table, key: Bytes, old: Option<Bytes>, new: Option<Bytes>) {
        self.changes.push(RowUpdate { table, key, old, new });
    }

    /// Builds a row, mostly without an allocation of its own.
    pub fn row(&mut self, build: impl FnOnce(&mut BytesMut)) -> Bytes {
        if self.chunk.capacity() == 0 {
            // A row that outgrows the chunk continues in a new one of the same size.
            self.chunk = BytesMut::with_capacity(CHUNK_BYTES);
        }
        build(&mut self.chunk);
        self.chunk.split().freeze()
    }

    /// Discards the changes of a rejected command.
    fn discard(&mut self) {
        self.changes.clear();
        self.values.clear();

        // The discarded rows may have enlarged the chunk, which the next row would keep alive.
        self.chunk = BytesMut::new();
    }

    /// Reports whether the batch changes a key, or creates or ends a lease.
    fn changes_data(&self) -> bool {
        self.changes.iter().any(|RowUpdate { table, key, old, new }| {
            let is_lease = *table == Table::System && leases::lease_of(key).is_some();
            let creates_or_ends_lease = is_lease && old.is_some() != new.is_some();
            *table == Table::Kv || creates_or_ends_lease
        })
    }

    /// Returns the cost of writing its changes.
    fn cost(&self) -> u64 {
        let len = |row: &Option<Bytes>| row.as_ref().map_or(0, Bytes::len);
        let rows = self.changes.iter().map(|change| keyed_row_cost(&change.key, len(&change.new)));
        let values = self.values.iter().map(|change| row_cost(len(&change.bytes)));
        rows.chain(values).sum()
    }
}

/// What a command reads and changes while it is applied.
#[allow(clippy::struct_excessive_bools, reason = "the commands that set them nest freely")]
pub(crate) struct Context<'a> {
    /// The counters.
    pub metadata: &'a mut Metadata,
    /// The nodes that are joining.
    pub joiners: &'a mut Joiners,
    /// The open sessions.
    pub sessions: &'a mut Sessions,
    /// The users, roles and tokens.
    pub access: &'a mut Arc<Access>,
    /// The settings; `None` before [`Bootstrap`](crate::machine::commands::Bootstrap).
    pub settings: &'a mut Option<Arc<StoredSettings>>,
    /// The quotas, with the usage before this command.
    pub quotas: &'a mut QuotaTracker,
    /// The leases of each user, before this command.
    pub lease_counts: &'a LeaseCounts,
    /// The idempotency keys of each user, before this command.
    pub key_queues: &'a KeyQueues,
    /// The rows before this command.
    pub rows: &'a MeteredRows<'a>,
    /// Where the command writes its changes.
    pub batch: &'a mut WriteBatch,
    /// The index of the command's log entry.
    pub index: LogIndex,
    /// Whether the author is a user who may do only what its roles allow.
    pub is_author_restricted: bool,
    /// Whether the author is a client without credentials.
    pub is_author_anonymous: bool,
    /// Whether the command is a step of a migration.
    pub is_migration_step: bool,
    /// Whether the command is wrapped in [`Strict`](commands::Strict).
    pub is_strict: bool,
}

impl Context<'_> {
    /// Rejects a command whose outcome tells about keys even if it changes none. Such a command is
    /// a linearizable read, and the source of a migration may have newer writes.
    pub fn check_not_migrating(&self) -> abort::Result<()> {
        if self.metadata.is_migrating() {
            return Err(Rejection::Migrating.into());
        }
        Ok(())
    }

    /// Returns the name of the author, if it is a user who may not write all keys. Charges the
    /// command for that check, and so may reject it.
    pub fn restricted_author(&self) -> abort::Result<Option<&str>> {
        if !self.is_author_restricted {
            return Ok(None);
        }
        let Some(author) = self.batch.author.as_deref() else { return Ok(None) };

        // At worst, the check below compares a range with each permission of the user.
        let name = str::from_utf8(author).expect("the name of a user is text");
        let granted = self.access.permissions(name).count() as u64;
        self.rows.charge(RANGE_PERMISSION_COST * granted)?;

        let may_write_all = self.access.allows(name, &Permission::Write(KeyRange::all()));
        Ok(if may_write_all { None } else { Some(name) })
    }

    /// Returns the settings, or their defaults if there are none yet.
    pub fn current_settings(&self) -> &Settings {
        static DEFAULTS: LazyLock<Settings> = LazyLock::new(Settings::default);
        self.settings.as_ref().map_or(&DEFAULTS, |stored| &stored.current)
    }
}

/// The state machine: its state in memory between commands.
#[derive(Debug, Default, PartialEq, Eq)]
pub struct StateMachine {
    /// The counters.
    pub metadata: Metadata,
    /// The nodes that have an id and have not joined yet.
    pub joiners: Joiners,
    /// The open sessions.
    pub sessions: Sessions,
    /// The users, roles and tokens.
    pub access: Arc<Access>,
    /// The settings; `None` before [`Bootstrap`](crate::machine::commands::Bootstrap).
    pub settings: Option<Arc<StoredSettings>>,
    /// The quotas.
    pub quotas: QuotaTracker,
    /// The leases of each user.
    pub lease_counts: LeaseCounts,
    /// The idempotency keys of each user.
    pub key_queues: KeyQueues,
    /// The number of recorded archives.
    pub archives: u64,
}

impl StateMachine {
    /// The ranges of `system` that [`load`](Self::load) needs: all rows but those of deadlines,
    /// lock keys and leased keys, and the outcomes of idempotency keys.
    pub const LOADED: [Range<&'static [u8]>; 4] = [
        &[]..&[deadlines::PREFIX],
        &[deadlines::PREFIX + 1]..&[lock_keys::PREFIX],
        &[lock_keys::PREFIX + 1]..&[leases::LEASED_KEY],
        &[key_queues::PREFIX]..&[key_queues::PREFIX + 1],
    ];

    /// Rebuilds the state machine from the `rows` of `system`, and from those that
    /// [`Metadata::encode`] and [`Joiners::encode`] made.
    pub fn load(
        metadata: Metadata,
        joiners: Joiners,
        rows: impl Iterator<Item = Result<Row>>,
    ) -> Result<Self> {
        let mut machine = Self { metadata, joiners, ..Self::default() };

        for found in rows {
            let (key, row) = found?;
            match &key[..] {
                [RecordArchive::PREFIX, ..] => machine.archives += 1,
                [quotas::PREFIX, prefix @ ..] => machine.quotas.load(prefix, &row)?,
                [settings::KEY] => machine.settings = Some(Arc::new(StoredSettings::decode(&row)?)),
                [access::PREFIX, ..] => {
                    access::load(Arc::make_mut(&mut machine.access), &key, &row)?;
                }
                // Leases and the queues of idempotency keys stay on disk. Only their totals for
                // each user are in memory.
                [leases::LEASE..=u8::MAX, ..] => {
                    let added = RowUpdate { table: Table::System, key, old: None, new: Some(row) };
                    machine.update_totals(&added)?;
                }
                _ => machine.sessions.load(&key, &row)?,
            }
        }
        Ok(machine)
    }

    /// Updates the totals of the rows that stay on disk, if `change` affects them.
    fn update_totals(&mut self, change: &RowUpdate) -> Result<()> {
        match (change.table, change.key.first()) {
            (Table::System, Some(&leases::LEASE)) => self.lease_counts.update(change),
            (Table::System, Some(&key_queues::PREFIX)) => self.key_queues.update(change),
            // These rows are only ever added.
            (Table::System, Some(&RecordArchive::PREFIX)) => {
                self.archives += 1;
                Ok(())
            }
            _ => Ok(()),
        }
    }

    /// Decodes and applies one entry of the log.
    ///
    /// # Errors
    /// A row that cannot be read, or a command that this Axon does not know.
    #[cfg(any(test, feature = "testing"))]
    pub fn apply(
        &mut self,
        rows: &impl ReadRows,
        batch: &mut WriteBatch,
        index: LogIndex,
        stamp: Stamp,
        command: Option<&[u8]>,
    ) -> Result<Outcome> {
        let command = command.map(|command| decode(index, command)).transpose()?;
        self.apply_decoded(rows, batch, index, stamp, command)
    }

    /// Applies one command of the log, or `None` for a blank or membership entry.
    ///
    /// `batch` must be drained. After an error the replica must halt.
    pub(crate) fn apply_decoded(
        &mut self,
        rows: &impl ReadRows,
        batch: &mut WriteBatch,
        index: LogIndex,
        stamp: Stamp,
        command: Option<LoggedCommand>,
    ) -> Result<Outcome> {
        // A restore to an earlier revision ignores the rest of the log.
        let has_stopped = batch.last_revision.is_some_and(|last| last <= self.metadata.revision);
        if has_stopped {
            return Ok(Outcome::Done);
        }

        // The commands of one log entry share a limit for the values that they return.
        if batch.position == 0 {
            batch.answer_bytes_left = Sizes::current().answer_bytes;
        }

        self.metadata.advance_clocks(stamp);
        let Some(LoggedCommand { cost_limit, request, command }) = command else {
            return Ok(Outcome::Done);
        };

        // Sample even if the command changes nothing, so that the last revision of an idle store
        // gets a time, too.
        let now = self.metadata.clock;
        self.metadata.revision_times.record(now, self.metadata.revision);

        // A retry gets the outcome that its session has stored, and is not applied again.
        let cost_limit = cost_limit.min(Sizes::current().cost_max);
        if let Some(request) = request
            && let Some(outcome) = self.sessions.admit(request, cost_limit, now)
        {
            return Ok(outcome);
        }

        let may_meet_expired_keys =
            deadlines::hidden_upto(&self.metadata).is_some() && command.hides_expired_keys();
        let result = if may_meet_expired_keys {
            self.execute_after_expiry(command, rows, cost_limit, batch, index)?
        } else {
            let rows = MeteredRows::new(rows, cost_limit);
            self.execute(&rows, batch, index, |context| command.apply(context))?
        };

        if let Some(request) = request {
            self.sessions.record(request, &result.outcome, &self.metadata);
        }
        Ok(result.into_first_response())
    }

    /// Applies a command that must not see expired keys. Those that it meets are deleted first,
    /// even if the command is then rejected.
    fn execute_after_expiry(
        &mut self,
        command: Command,
        rows: &impl ReadRows,
        cost_limit: u64,
        batch: &mut WriteBatch,
        index: LogIndex,
    ) -> Result<CommandResult> {
        /// Rolls the trial back. It is never the outcome of the command.
        const ROLL_BACK: Rejection = Rejection::KeyNotFound;

        let metered = || MeteredRows::new(rows, cost_limit);
        let trial_rows = metered().without(ExpiredKeys::of(&self.metadata));
        let final_rows = metered().without(ExpiredKeys::of(&self.metadata));
        let answer_bytes_left = batch.answer_bytes_left;

        // Most commands meet no expired key, and then this trial is all that there is to do.
        let trial = self.execute(&trial_rows, batch, index, |context| {
            let result = command.clone().apply(context)?;
            if context.rows.expired.has_met_any() { Err(ROLL_BACK.into()) } else { Ok(result) }
        })?;
        let met = trial_rows.expired.into_met();
        if met.is_empty() {
            return Ok(trial);
        }
        batch.answer_bytes_left = answer_bytes_left;

        // If the deletes exceed the cost limit, the command is retried with a higher one.
        let delete_met_keys = |context: &mut Context<'_>| commands::delete_met_keys(context, met);
        let expiry = self.execute(&metered(), batch, index, delete_met_keys)?;
        if expiry.outcome.is_rejection() {
            return Ok(expiry);
        }

        // A restore may stop at the revision of the deletes.
        if batch.last_revision == Some(self.metadata.revision) {
            return Ok(expiry);
        }

        // `rows` still has the deleted keys, so they are hidden again. The command then reads what
        // it read in the trial. The deletes are set aside, so that a rollback leaves them.
        let deletes = std::mem::take(&mut batch.changes);
        let result = self.execute(&final_rows, batch, index, |context| command.apply(context))?;
        batch.changes.splice(..0, deletes);
        Ok(result)
    }

    /// Lets `apply` make all its changes, or none if it ends with a rejection.
    fn execute(
        &mut self,
        rows: &MeteredRows,
        batch: &mut WriteBatch,
        index: LogIndex,
        apply: impl FnOnce(&mut Context<'_>) -> abort::Result<CommandResult>,
    ) -> Result<CommandResult> {
        // Save what a rollback restores. Sessions, joiners and quotas need no copy: a command is
        // never rolled back after it has changed them.
        let metadata_before = self.metadata.clone();
        let access_before = self.access.clone();
        let settings_before = self.settings.clone();

        match self.apply_within_limits(rows, batch, index, apply) {
            Ok(result) => {
                invariants::assert_transition(
                    &metadata_before,
                    &self.metadata,
                    batch,
                    &result.outcome,
                );
                for change in &batch.changes {
                    self.update_totals(change)?;
                }
                Ok(result)
            }
            Err(Abort::Rejected(rejection)) => {
                self.metadata = metadata_before;
                self.access = access_before;
                self.settings = settings_before;
                batch.discard();
                Ok(Outcome::Rejected(rejection).into())
            }
            Err(Abort::Failed(error)) => Err(error),
        }
    }

    /// Calls `apply`, and then checks what it has written.
    fn apply_within_limits(
        &mut self,
        rows: &MeteredRows,
        batch: &mut WriteBatch,
        index: LogIndex,
        apply: impl FnOnce(&mut Context<'_>) -> abort::Result<CommandResult>,
    ) -> abort::Result<CommandResult> {
        let mut context = Context {
            metadata: &mut self.metadata,
            joiners: &mut self.joiners,
            sessions: &mut self.sessions,
            access: &mut self.access,
            settings: &mut self.settings,
            quotas: &mut self.quotas,
            lease_counts: &self.lease_counts,
            key_queues: &self.key_queues,
            rows,
            batch,
            index,
            is_author_restricted: false,
            is_author_anonymous: false,
            is_migration_step: false,
            is_strict: false,
        };
        let result = apply(&mut context)?;

        let is_read_only = context.metadata.is_migrating() && !context.is_migration_step;
        if is_read_only && batch.changes_data() {
            return Err(Rejection::Migrating.into());
        }

        rows.charge(batch.cost())?;
        if let Some(stored) = &self.settings {
            settings::check_limits(stored.current.limits, &batch.changes)?;
        }

        // Quotas come last, because their usage cannot be rolled back.
        self.quotas.charge(&batch.changes)?;
        Ok(result)
    }

    /// Counts the rows that `system` must have after [`finish`](Self::finish).
    pub fn system_rows(&self) -> u64 {
        let counts = [
            self.sessions.count() as u64,
            self.archives,
            self.quotas.count() as u64,
            u64::from(self.settings.is_some()),
            access::row_count(&self.access),
            self.metadata.leases,
            self.metadata.leased_keys,
            self.metadata.lock_keys,
            self.metadata.expiring_keys,
            self.key_queues.entries(),
            self.metadata.idempotency_keys(),
        ];
        counts.into_iter().fold(0, u64::saturating_add)
    }

    /// Writes the rows of the sessions and the quotas that changed since the last call: one row
    /// each, however many commands in the batch have changed it.
    pub fn finish(&mut self, rows: &impl ReadRows, batch: &mut WriteBatch) -> Result<()> {
        self.quotas.flush(rows, batch)?;
        self.sessions.flush(rows, batch)
    }
}

/// Returns the outcome that a read-only command would have if it were applied to `rows`, without
/// the keys that are due at `expired_upto`.
pub(crate) fn evaluate(
    logged: LoggedCommand,
    rows: &impl ReadRows,
    metadata: Metadata,
    access: Arc<Access>,
    expired_upto: u64,
) -> Result<Outcome> {
    let LoggedCommand { cost_limit, command, .. } = logged;
    assert!(command.is_read_only(), "the changes of a command would be lost");

    // The outcome is not sent to another replica, so only the cost limit bounds its size.
    let mut batch = WriteBatch { answer_bytes_left: usize::MAX, ..WriteBatch::default() };
    let mut machine = StateMachine { metadata, access, ..StateMachine::default() };

    let rows = MeteredRows::new(rows, cost_limit).without(ExpiredKeys::upto(expired_upto));
    let result = machine
        .execute(&rows, &mut batch, LogIndex::default(), |context| command.apply(context))?;
    Ok(result.into_first_response())
}

/// Decodes a command.
///
/// The log has verified its bytes, so a command that cannot be decoded comes from a newer version
/// of Axon. That is an error: skipping it would make this replica differ from its peers.
pub(crate) fn decode(index: LogIndex, command: &[u8]) -> Result<LoggedCommand> {
    codec::decode(command).map_err(|error| {
        let reason = "this version of Axon does not know the command: start a newer version";
        StorageError::mismatch(format!("log entry {index}"), format!("{reason} ({error})"))
    })
}

/// Returns the error for a row that differs from what was written.
#[cold]
pub(crate) fn corrupt(what: &str, reason: impl std::fmt::Display) -> StorageError {
    StorageError::corrupt("the state", format!("{what}: {reason}"))
}
