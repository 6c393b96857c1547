//! Applies a step of a [migration](crate::migration) from another store.
//!
//! * A step that changes keys names the revision that it expects. A replayed revision must give the
//!   same versions as it did in the source.
//! * Up to the start revision, a step skips ahead and leaves everything before it compacted. So the
//!   keys never change without the revision, and no cache or watcher needs to know of migrations.
//! * While a migration is in progress, the state machine rejects every other command that reads or
//!   changes a key, or creates or ends a lease.

use super::{Checked, CommandResult, Outcome, ReplicatedCommand, SpaceUse};
use super::{check_key_value, check_lease, check_ttl};
use crate::error::{Error, Rejection};
use crate::machine::abort::Result;
use crate::machine::kv::{self, KeyEdit, ValueEdit, WrittenKeys};
use crate::machine::{Context, access, leases};
use crate::migration::MigrationState::{Finished, Following};
use crate::migration::{Migration, REVISION_MAX, SourceChange, Step, UNKNOWN_TTL_MILLIS};
use crate::types::{KeyValue, Limits, Revision};
use serde::{Deserialize, Serialize};
use std::collections::BTreeSet;

/// Applies a step of a migration. It is the only command that changes keys during one.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Migrate {
    /// The step.
    pub step: Step,
}

impl ReplicatedCommand for Migrate {
    /// Until the migration ends, nothing can be deleted to make room.
    fn space_use(&self) -> SpaceUse {
        match self.step {
            Step::Finish { .. } | Step::Abort => SpaceUse::Essential,
            _ => SpaceUse::Takes,
        }
    }

    fn parts(&self) -> usize {
        match &self.step {
            Step::Apply { changes, .. } => changes.len(),
            Step::Leases { granted, ended } => granted.len() + ended.len(),
            Step::Begin { .. } | Step::Finish { .. } | Step::Abort => 1,
        }
    }

    fn check(&self, limits: &Limits) -> Checked {
        match &self.step {
            Step::Begin { migration, .. } if migration.start_revision > REVISION_MAX => {
                Err(Error::invalid_request("the start revision is out of range"))
            }
            Step::Begin { .. } | Step::Abort => Ok(()),
            Step::Apply { upto, changes, .. } => check_changes(*upto, changes, limits),
            Step::Leases { granted, .. } => granted.iter().try_for_each(|(lease, ttl_millis)| {
                check_lease(*lease)?;
                check_ttl(*ttl_millis)
            }),
            Step::Finish { accounts, .. } => match accounts.problems().first() {
                Some(problem) => Err(Error::invalid_request(problem)),
                None => Ok(()),
            },
        }
    }

    fn apply(self, context: &mut Context<'_>) -> Result<CommandResult> {
        context.is_migration_step = true;

        match (self.step, context.metadata.migration) {
            (Step::Begin { migration, revision }, _) => begin(context, migration, revision)?,
            (
                Step::Apply { after, upto, changes },
                Some(Following(Migration { start_revision, .. })),
            ) => {
                let is_applied_already = upto <= context.metadata.revision;
                if !is_applied_already {
                    expect_revision(context, after)?;
                    apply_changes(context, start_revision, upto, &changes)?;
                }
            }
            (Step::Leases { granted, ended }, Some(Following(_))) => {
                // A lease in both sets is only granted. A command cannot read its own changes, so
                // `import` would still find a lease that was just removed, and not create it again.
                for lease in ended.into_iter().filter(|lease| !granted.contains_key(lease)) {
                    leases::remove_if_unused(context, lease)?;
                }
                for (lease, ttl_millis) in granted {
                    leases::import(context, lease, ttl_millis)?;
                }
            }
            (Step::Finish { revision, accounts }, Some(Following(migration))) => {
                expect_revision(context, revision)?;
                access::change(context, |access, at| access.import(accounts, at))?;
                context.metadata.migration = Some(Finished(migration));
            }
            (Step::Abort, Some(Following(_))) => context.metadata.migration = None,
            // An earlier attempt has done it.
            (Step::Finish { .. }, Some(Finished(_))) | (Step::Abort, None) => {}
            _ => return Err(Rejection::NotMigrating.into()),
        }
        Ok(Outcome::Done.into())
    }
}

fn check_changes(upto: Revision, changes: &[SourceChange], limits: &Limits) -> Checked {
    // The revisions must not decrease, and none may exceed `upto` or `REVISION_MAX`.
    let is_in_order =
        changes.iter().map(SourceChange::revision).chain([upto, REVISION_MAX]).is_sorted();
    if !is_in_order {
        return Err(Error::invalid_request("the revisions are out of order"));
    }

    for change in changes {
        let SourceChange::Put(stored) = change else {
            check_key_value(change.key(), &[], limits)?;
            continue;
        };

        check_key_value(&stored.key, &stored.value, limits)?;
        if let Some(lease) = stored.lease {
            check_lease(lease)?;
        }

        let is_possible = (Revision(1)..=stored.mod_revision).contains(&stored.create_revision)
            && (1..=REVISION_MAX.0).contains(&stored.version);
        if !is_possible {
            return Err(Error::invalid_request(
                "a key has an impossible version or creation revision",
            ));
        }
    }
    Ok(())
}

fn begin(context: &mut Context<'_>, migration: Migration, revision: Revision) -> Result<()> {
    expect_revision(context, revision)?;

    // Following a source stops the store for its clients. So a store in use may only return to the
    // source that it has taken over from. It cannot skip revisions, which would leave the rows of
    // its history behind.
    let is_new = revision == Revision::INITIAL;
    let continues_migration = match context.metadata.migration {
        Some(Following(current)) => current == migration,
        Some(Finished(last)) => {
            last.source == migration.source && migration.start_revision <= revision
        }
        None => false,
    };
    if !is_new && !continues_migration {
        return Err(Rejection::StoreInUse.into());
    }

    context.metadata.migration = Some(Following(migration));
    Ok(())
}

/// Loads the changes up to `start_revision`, and replays the others.
fn apply_changes(
    context: &mut Context<'_>,
    start_revision: Revision,
    upto: Revision,
    mut changes: &[SourceChange],
) -> Result<()> {
    add_unknown_leases(context, changes)?;
    let mut written = WrittenKeys::default();

    let load_upto = start_revision.min(upto);
    if context.metadata.revision < load_upto {
        let count = changes.partition_point(|change| change.revision() <= start_revision);
        kv::load(context, &mut written, load_upto, &changes[..count])?;
        changes = &changes[count..];
    }

    for of_revision in changes.chunk_by(|one, other| one.revision() == other.revision()) {
        replay(context, &mut written, of_revision)?;
    }

    if context.metadata.revision < upto {
        return Err(
            Rejection::RevisionMissing { revision: context.metadata.revision.next() }.into()
        );
    }
    Ok(())
}

/// Creates the leases that `changes` name. The source may no longer know those of its history.
fn add_unknown_leases(context: &mut Context<'_>, changes: &[SourceChange]) -> Result<()> {
    let named: BTreeSet<_> = changes.iter().filter_map(|change| change.stored()?.lease).collect();

    for lease in named {
        if leases::read(context.rows, lease)?.is_none() {
            leases::import(context, lease, UNKNOWN_TTL_MILLIS)?;
        }
    }
    Ok(())
}

/// Makes the next revision, which must have exactly the result that it had in the source.
fn replay(
    context: &mut Context<'_>,
    written: &mut WrittenKeys,
    changes: &[SourceChange],
) -> Result<()> {
    let revision = context.metadata.revision.next();
    if changes[0].revision() != revision {
        return Err(Rejection::RevisionMissing { revision }.into());
    }

    let mut keys = BTreeSet::new();
    let mut edits = Vec::with_capacity(changes.len());
    for change in changes {
        let key = change.key().clone();
        if !keys.insert(key.clone()) {
            return Err(Rejection::KeyChangedTwice { revision }.into());
        }

        let before = written.current(context, &key)?;
        let edit = match (change.stored(), before) {
            (Some(KeyValue { value, lease, .. }), before) => KeyEdit {
                lease: *lease,
                ..KeyEdit::new(key, before, ValueEdit::Put(value.clone()))
            },
            (None, Some(before)) => KeyEdit::removal(key, before),
            (None, None) => return Err(Rejection::RevisionDiverged { revision }.into()),
        };

        let ours = edit.after(revision).map(|ours| (ours.create_revision, ours.version));
        let theirs = change.stored().map(|theirs| (theirs.create_revision, theirs.version));
        if ours != theirs {
            return Err(Rejection::RevisionDiverged { revision }.into());
        }
        edits.push(edit);
    }

    kv::commit(context.metadata, context.batch, edits);
    Ok(())
}

fn expect_revision(context: &Context<'_>, expected: Revision) -> Result<()> {
    let revision = context.metadata.revision;
    if revision == expected {
        return Ok(());
    }
    Err(Rejection::RevisionMismatch { expected, current: revision }.into())
}
