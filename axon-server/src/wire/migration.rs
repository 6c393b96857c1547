//! The state and the steps of a [migration].

use super::Base64;
use super::access::PermissionDocument;
use axon_core::access::{Account, Accounts};
use axon_core::migration::{self, MigrationState, Step};
use axon_core::status::Metrics;
use axon_core::{KeyValue, LeaseId, Revision};
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};
use std::collections::{BTreeMap, BTreeSet};
use utoipa::ToSchema;

/// The response to `GET /v1/migration`.
#[derive(Debug, Serialize, Deserialize, ToSchema)]
pub struct MigrationStatus {
    /// The current phase of the migration.
    pub phase: MigrationPhase,
    /// The store's revision.
    pub revision: Revision,
    /// The store's oldest readable revision.
    pub compacted_revision: Revision,
    /// The number of keys with a time to live. They prevent a switch back to etcd.
    pub expiring_keys: u64,
    /// The store that the cluster follows, or has taken over from; null in the `none` phase.
    #[schema(required = true)]
    pub source: Option<MigrationSource>,
}

impl MigrationStatus {
    pub(crate) fn new(
        state: Option<MigrationState>,
        revision: Revision,
        metrics: &Metrics,
    ) -> Self {
        let (phase, source) = match state {
            None => (MigrationPhase::None, None),
            Some(MigrationState::Following(source)) if revision < source.start_revision => {
                (MigrationPhase::Copying, Some(source))
            }
            Some(MigrationState::Following(source)) => (MigrationPhase::Following, Some(source)),
            Some(MigrationState::Finished(source)) => (MigrationPhase::Switched, Some(source)),
        };
        let Metrics { compacted_revision, expiring_keys, .. } = *metrics;
        Self { phase, revision, compacted_revision, expiring_keys, source: source.map(Into::into) }
    }
}

/// The phase of a migration.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "snake_case")]
pub enum MigrationPhase {
    /// No migration has started, or the last one was aborted.
    None,
    /// The cluster has only some of the source's keys.
    Copying,
    /// The cluster is replaying the source's revisions.
    Following,
    /// The cluster has taken over from the source.
    Switched,
}

/// The source of a migration.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct MigrationSource {
    /// The source's cluster id, in hexadecimal.
    pub id: String,
    /// The first complete revision. Earlier revisions may be skipped.
    pub start_revision: Revision,
}

impl From<migration::Migration> for MigrationSource {
    fn from(migration: migration::Migration) -> Self {
        Self { id: format!("{:x}", migration.source), start_revision: migration.start_revision }
    }
}

impl TryFrom<MigrationSource> for migration::Migration {
    type Error = String;

    fn try_from(source: MigrationSource) -> Result<Self, String> {
        let id = u64::from_str_radix(&source.id, 16);
        Ok(Self {
            source: id.map_err(|_| "`id` must be hexadecimal")?,
            start_revision: source.start_revision,
        })
    }
}

/// The body of `POST /v1/migration/begin`.
#[derive(Debug, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
#[schema(as = BeginMigration)]
pub struct Begin {
    /// The store to follow.
    pub source: MigrationSource,
    /// The revision that the store must have.
    pub revision: Revision,
}

/// The body of `POST /v1/migration/changes`.
#[derive(Debug, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
#[schema(as = MigratedChanges)]
pub struct Changes {
    /// The revision that the store must have.
    pub after: Revision,
    /// The store's revision after the changes.
    pub upto: Revision,
    /// All changes in between, ordered by revision.
    pub changes: Vec<MigratedChange>,
}

/// A change to one key.
#[derive(Debug, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct MigratedChange {
    /// The key.
    pub key: Base64,
    /// The revision of the change.
    pub revision: Revision,
    /// The new version of the key; null if the key was deleted.
    pub put: Option<MigratedVersion>,
}

/// A version of a key.
#[derive(Debug, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
#[allow(clippy::struct_field_names, reason = "the name that all APIs use")]
pub struct MigratedVersion {
    /// The value.
    pub value: Base64,
    /// The revision that created the key.
    pub create_revision: Revision,
    /// The number of changes to the key, including its creation.
    pub version: u64,
    /// The key's lease, in hexadecimal.
    pub lease: Option<String>,
}

/// The body of `POST /v1/migration/leases`. Ids are hexadecimal.
#[derive(Debug, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct MigratedLeases {
    /// The leases that exist, each with its time to live in milliseconds.
    pub granted: BTreeMap<String, u64>,
    /// The leases that have ended.
    pub ended: Vec<String>,
}

/// The body of `POST /v1/migration/finish`.
#[derive(Debug, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
#[schema(as = FinishMigration)]
pub struct Finish<'a> {
    /// The revision that the store must have.
    pub revision: Revision,
    /// The users of the source, by name.
    pub users: BTreeMap<String, MigratedUser>,
    /// The permissions of its roles, by name.
    pub roles: BTreeMap<String, Vec<PermissionDocument<'a>>>,
}

/// A user of the source.
#[derive(Debug, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct MigratedUser {
    /// The bcrypt hash of the password, if there is one.
    pub password_hash: Option<String>,
    /// The names of the roles.
    pub roles: BTreeSet<String>,
}

/// Returns the path and the body of the `POST` that applies `step`.
#[must_use]
pub fn request(step: Step) -> (&'static str, Value) {
    match step {
        Step::Begin { migration, revision } => {
            ("/v1/migration/begin", json!(Begin { source: migration.into(), revision }))
        }
        Step::Apply { after, upto, changes } => {
            let changes = changes.iter().map(MigratedChange::from).collect();
            ("/v1/migration/changes", json!(Changes { after, upto, changes }))
        }
        Step::Leases { granted, ended } => {
            let granted = granted.into_iter().map(|(id, ttl)| (id.to_string(), ttl)).collect();
            let ended = ended.iter().map(LeaseId::to_string).collect();
            ("/v1/migration/leases", json!(MigratedLeases { granted, ended }))
        }
        Step::Finish { revision, accounts } => {
            ("/v1/migration/finish", json!(Finish::new(revision, accounts)))
        }
        Step::Abort => ("/v1/migration/abort", json!({})),
    }
}

impl From<&migration::SourceChange> for MigratedChange {
    fn from(change: &migration::SourceChange) -> Self {
        let put = change.stored().map(|stored| MigratedVersion {
            value: Base64(stored.value.to_vec()),
            create_revision: stored.create_revision,
            version: stored.version,
            lease: stored.lease.as_ref().map(LeaseId::to_string),
        });
        Self { key: Base64(change.key().to_vec()), revision: change.revision(), put }
    }
}

impl TryFrom<MigratedChange> for migration::SourceChange {
    type Error = String;

    fn try_from(change: MigratedChange) -> Result<Self, String> {
        let key = change.key.0.into();
        let Some(put) = change.put else {
            return Ok(Self::Delete { key, revision: change.revision });
        };

        let mut key_value = KeyValue::new(key, put.value.0.into(), put.create_revision);
        key_value.mod_revision = change.revision;
        key_value.version = put.version;
        key_value.lease = put.lease.as_deref().map(parse_lease_id).transpose()?;
        Ok(Self::Put(key_value))
    }
}

impl Finish<'_> {
    fn new(revision: Revision, accounts: Accounts) -> Self {
        let mut finish = Self { revision, users: BTreeMap::new(), roles: BTreeMap::new() };

        for (name, Account { password, roles }) in accounts.users {
            finish.users.insert(name, MigratedUser { password_hash: password, roles });
        }
        for (name, permissions) in accounts.roles {
            finish.roles.insert(name, permissions.iter().map(PermissionDocument::new).collect());
        }
        finish
    }
}

impl TryFrom<Begin> for Step {
    type Error = String;

    fn try_from(Begin { source, revision }: Begin) -> Result<Self, String> {
        Ok(Self::Begin { migration: source.try_into()?, revision })
    }
}

impl TryFrom<Changes> for Step {
    type Error = String;

    fn try_from(Changes { after, upto, changes }: Changes) -> Result<Self, String> {
        let changes = changes.into_iter().map(TryInto::try_into).collect::<Result<_, _>>()?;
        Ok(Self::Apply { after, upto, changes })
    }
}

impl TryFrom<MigratedLeases> for Step {
    type Error = String;

    fn try_from(leases: MigratedLeases) -> Result<Self, String> {
        let granted = leases.granted.iter().map(|(id, ttl)| Ok((parse_lease_id(id)?, *ttl)));
        let ended = leases.ended.iter().map(|id| parse_lease_id(id));

        Ok(Self::Leases {
            granted: granted.collect::<Result<_, String>>()?,
            ended: ended.collect::<Result<_, _>>()?,
        })
    }
}

impl TryFrom<Finish<'_>> for Step {
    type Error = String;

    fn try_from(finish: Finish<'_>) -> Result<Self, String> {
        let mut accounts = Accounts::default();

        for (name, MigratedUser { password_hash, roles }) in finish.users {
            if let Some(hash) = &password_hash {
                check_password_hash(hash)?;
            }
            accounts.users.insert(name, Account { password: password_hash, roles });
        }
        for (name, documents) in finish.roles {
            let permissions = documents.into_iter().map(PermissionDocument::permission);
            accounts.roles.insert(name, permissions.collect::<Result<_, _>>()?);
        }
        Ok(Self::Finish { revision: finish.revision, accounts })
    }
}

/// The highest cost of a bcrypt hash. A node verifies one password at a time, so no hash may take
/// long.
pub(crate) const BCRYPT_COST_MAX: u32 = 14;

/// Checks the hash of a password from etcd.
///
/// # Errors
/// A description of the error.
pub fn check_password_hash(hash: &str) -> Result<(), String> {
    match hash.parse::<bcrypt::HashParts>() {
        Ok(parts) if parts.get_cost() <= BCRYPT_COST_MAX => Ok(()),
        _ => Err(format!(
            "a password must be hashed with bcrypt, at a cost of at most {BCRYPT_COST_MAX}"
        )),
    }
}

/// Reports whether `hash` is etcd's hash of the empty password, which Axon never accepts.
#[must_use]
pub fn is_empty_password(hash: &str) -> bool {
    check_password_hash(hash).is_ok() && bcrypt::verify("", hash).unwrap_or(false)
}

fn parse_lease_id(id: &str) -> Result<LeaseId, String> {
    id.parse().map_err(|_| "a lease id must be hexadecimal".into())
}
