//! Runs `restore` and `recover` of core and prints the results.

use crate::api::etcd::auth::ROOT;
use crate::cli::args::{Recover, RestoreCommand, RestoreSource};
use crate::cli::restore::{decrypted, progress_bar};
use crate::etcd_snapshot::{self, EtcdSnapshot, SnapshotError};
use crate::wire::migration::check_password_hash;
use axon_core::archive::{ArchiveError, RestoredUsers};
use axon_core::recovery::{Damage, MemberEntry, OfflineStatus, Recovered, StoredReplica, Survey};
use axon_core::serve::{Names, run_flag};
use axon_core::status::ArchivePoint;
use axon_core::storage::StorageError;
use axon_core::{Builder, Cluster, Error, backup};
use serde_json::{Value, json};
use std::collections::BTreeSet;
use std::fs::File;
use std::io::{self, Write};
use std::os::fd::AsFd;
use std::path::Path;

/// Creates a new cluster from an archive or a file, and prints what was restored.
///
/// # Errors
/// As [`Builder::restore`] and [`Builder::restore_archive`].
pub async fn restore(restore: &RestoreCommand) -> Result<(), ArchiveError> {
    let RestoreCommand { name, data_dir, options, source } = restore.clone();
    let builder = Cluster::builder().name(name).data_dir(data_dir);

    let restored = match source {
        RestoreSource::Archive { archive, selection, users } => {
            builder.restore_archive(&archive, selection, users, options, progress_bar()).await?
        }
        RestoreSource::File { path, key } => {
            let file = open(&path).map_err(StorageError::wrap("cannot open", &path))?;
            if etcd_snapshot::is_snapshot(&file) {
                restore_etcd(&builder, file, &path, options).await?
            } else {
                let backup = decrypted(Box::new(file), key);
                builder
                    .restore(backup.map_err(StorageError::wrap("cannot read", &path))?, options)?
            }
        }
    };
    Ok(print(&describe_restored(&restored, restore))?)
}

fn describe_restored(restored: &backup::Restored, restore: &RestoreCommand) -> String {
    let backup::Restored { cluster_id, node_id, revision, contents, .. } = restored;
    let reached = ArchivePoint::new(contents.revision, contents.time);
    let keys = contents.keys;
    let access = describe_access(restored, restore);

    // A cluster with users needs a secret.
    let Names { run, flag_prefix: prefix, .. } = Names::current();
    let secret = if contents.users.is_empty() {
        String::new()
    } else {
        format!(" --{prefix}secret-file FILE")
    };
    let name = &restore.name;
    let path = restore.data_dir.display();

    format!(
        "restored: {reached}\n\
         cluster_id: {cluster_id}\n\
         node_id: {node_id}\n\
         revision: {revision}\n\
         keys: {keys}\n\
         {access}\
         Start it with: {run} --{prefix}name {name} --{prefix}data-dir {path}{secret}\n\
         If your nodes have --{prefix}expected-cluster-id, change that to {cluster_id} on every node.\n"
    )
}

/// Opens a file; standard input for `-`.
fn open(path: &Path) -> io::Result<File> {
    if path == "-" {
        return Ok(io::stdin().as_fd().try_clone_to_owned()?.into());
    }
    File::open(path)
}

/// Creates a new cluster from the snapshot of etcd in `file`.
async fn restore_etcd(
    builder: &Builder,
    file: File,
    path: &Path,
    options: backup::RestoreOptions,
) -> Result<backup::Restored, Error> {
    let unusable =
        |error: SnapshotError| Error::from(StorageError::mismatch(path, error.to_string()));
    let snapshot = EtcdSnapshot::open(file).map_err(unusable)?;

    let mut accounts = snapshot.accounts().map_err(unusable)?;
    for (name, user) in &accounts.users {
        if let Some(Err(reason)) = user.password.as_deref().map(check_password_hash) {
            return Err(StorageError::mismatch(path, format!("user {name:?}: {reason}")).into());
        }
    }

    // Axon's administrator must have a password, while etcd's may have only a certificate. Then it
    // gets `!`, which no password matches.
    if let Some(root) = accounts.users.get_mut(ROOT) {
        root.password.get_or_insert_with(|| "!".into());
    }

    let store = backup::ForeignStore {
        revision: snapshot.revision(),
        changes: snapshot.changes().map_err(unusable)?.map(|change| change.map_err(unusable)),
        leases: snapshot.leases().map_err(unusable)?,
        accounts,
    };
    builder.restore_foreign(store, options).await
}

/// Describes the users and tokens that a restore has brought back; empty if there are none.
fn describe_access(restored: &backup::Restored, restore: &RestoreCommand) -> String {
    if restored.contents.users.is_empty() {
        return String::new();
    }
    let users = restored.contents.users.join(", ");

    // A token without a name is a login token.
    let mut named = BTreeSet::new();
    let mut login_tokens = 0_usize;
    for token in &restored.tokens {
        if let Some(name) = &token.name {
            named.insert(format!("{}/{name}", token.user));
        } else {
            login_tokens += 1;
        }
    }
    let tokens = if named.is_empty() { "none".into() } else { Vec::from_iter(named).join(", ") };

    let origin = match restore.source {
        RestoreSource::File { .. } => "the backup",
        RestoreSource::Archive { users: Some(RestoredUsers::Latest), .. } => {
            "the latest state in the archive"
        }
        RestoreSource::Archive { .. } => "the selected point in the archive",
    };
    let notice = if restore.options.drop_tokens {
        "All tokens were dropped."
    } else {
        "All tokens were restored too, including any that have since been revoked. Use \
         --drop-tokens to drop them."
    };

    format!(
        "users: {users}\ntokens: {tokens}\nlogin tokens: {login_tokens}\n\
         Users, passwords and roles were restored from {origin}.\n{notice}\n"
    )
}

/// Shows the surviving replicas of a cluster and, if confirmed, creates a new cluster from the best
/// one.
///
/// # Errors
/// As [`Builder::survey`] and [`Survey::recover`].
pub async fn recover(args: &Recover) -> Result<(), Error> {
    let survey = Cluster::builder().survey(&args.data_dirs)?;
    let mut document = survey_json(&survey);
    if !args.json {
        print(&describe_survey(&survey, args))?;
    }

    let old_members: Vec<_> =
        survey.members().iter().map(|entry| entry.member.name.clone()).collect();
    let recovered = match args.yes {
        Some(consent) => Some(survey.recover(consent, args.force).await?),
        None => None,
    };

    if args.json {
        document["recovered"] = recovered.as_ref().map_or(Value::Null, recovered_json);
        print(&format!("{document}\n"))?;
    } else if let Some(recovered) = &recovered {
        print(&describe_recovered(recovered, &old_members))?;
    }
    Ok(())
}

fn recovered_json(recovered: &Recovered) -> Value {
    json!({
        "data_dir": recovered.data_dir,
        "kept": recovered.kept,
        "cluster_id": recovered.cluster_id.to_string(),
        "id": recovered.node_id,
        "name": recovered.name,
        "revision": recovered.revision,
        "keys": recovered.keys,
    })
}

fn describe_recovered(recovered: &Recovered, old_members: &[String]) -> String {
    let Recovered { data_dir, kept, cluster_id, node_id, name, revision, keys, .. } = recovered;
    let others: Vec<_> =
        old_members.iter().map(String::as_str).filter(|other| other != name).collect();
    let warning = if others.is_empty() {
        String::new()
    } else {
        format!(
            "Never start these nodes with their old directories again, or the old cluster may \
             serve beside the new one: {}.\n",
            others.join(", ")
        )
    };

    let Names { run, flag_prefix: prefix, .. } = Names::current();
    format!(
        "\nDone. {name} is the only member of the new cluster {cluster_id}. It has the new id \
         {node_id}, revision {revision} and {keys} keys.\n\
         Its old files are in {}.\n\
         If the old cluster is to keep running, give {name} an address that no member has, and no \
         --{prefix}members, --{prefix}join or --{prefix}archive: at a member's address, it stops the old cluster.\n\
         To replace the old cluster, start it with its previous command line: {run} \
         --{prefix}name {name} --{prefix}data-dir {} ...\n\
         If it was invited, pass --{prefix}secret-file in place of the invitation.\n\
         If it has --{prefix}expected-cluster-id, change that to {cluster_id} on every node.\n\
         Then start the other nodes with empty directories to join it. If their --{prefix}members does not \
         list {name}, start one of them with --{prefix}join instead.\n\
         {warning}",
        kept.display(),
        data_dir.display()
    )
}

fn print(text: &str) -> Result<(), Error> {
    let written = io::stdout().write_all(text.as_bytes()).and_then(|()| io::stdout().flush());
    Ok(written.map_err(|error| StorageError::io("cannot write to", "standard output", &error))?)
}

fn survey_json(survey: &Survey) -> Value {
    let missing = survey.missing().map(|entry| {
        let MemberEntry { id, member, is_voter, .. } = entry;
        json!({ "id": id.0, "name": member.name, "votes": is_voter })
    });
    json!({
        "cluster_id": survey.cluster_id().to_string(),
        "majority": survey.has_majority(),
        "best": survey.best().map(|best| &best.data_dir),
        "passed_over": survey.passed_over().map(|replica| &replica.data_dir).collect::<Vec<_>>(),
        "unfinished": survey.replicas().iter().any(|replica| replica.unfinished),
        "replicas": survey.replicas().iter().map(replica_json).collect::<Vec<_>>(),
        "missing": missing.collect::<Vec<_>>(),
    })
}

fn replica_json(replica: &StoredReplica) -> Value {
    let identity = replica.identity.as_ref().ok();
    let status = replica.status.as_ref().ok();
    json!({
        "data_dir": replica.data_dir,
        "id": identity.map(|(_, id, _)| id.0),
        "name": identity.map(|(.., name)| name),
        "term": status.map(|status| status.term),
        "last_index": status.map(|status| status.last_index.0),
        "committed_index": status.map(|status| status.committed_index.0),
        "checkpoint_index": status.map(|status| status.checkpoint_index.0),
        "revision": status.map(|status| status.revision.0),
        "unfinished": replica.unfinished,
        "damage": damage(replica),
        "quarantine": replica.quarantine,
        "losses": replica.damage().map(losses_json),
    })
}

fn losses_json(damage: &Damage) -> Value {
    let names = damage.lost_key_names.iter().map(|key| key.escape_ascii().to_string());
    json!({
        "cause": damage.cause.to_string(),
        "keys": damage.lost_keys,
        "key_names": names.collect::<Vec<_>>(),
        "records": damage.lost_records,
        "users": damage.may_have_lost_users,
        "last_writes": damage.has_lost_writes,
        "inconsistent": damage.is_inconsistent,
    })
}

/// Returns the lines that say what a recovery from a damaged replica loses.
fn describe_losses(status: &OfflineStatus) -> Vec<String> {
    let Some(damage) = &status.damage else { return Vec::new() };
    let Damage { cause, lost_keys, lost_key_names, lost_records, .. } = damage;
    let mut lines = vec![format!("damaged: {cause}")];

    if damage.spares_current_data() {
        lines.push("only its history is affected".into());
    }
    if *lost_keys > 0 {
        lines.push(format!("unreadable keys: {lost_keys}"));
        lines.extend(lost_key_names.iter().map(|key| format!("  {}", key.escape_ascii())));
    }
    if *lost_records > 0 {
        lines.push(format!(
            "unreadable records of users, leases, settings or idempotency keys: {lost_records}"
        ));
    }
    if damage.may_have_lost_users {
        let [secret, token] = ["secret-file", "token-file"].map(run_flag);
        lines.push(format!(
            "users may be lost, so the new cluster requires authentication: start it with \
             {secret} and {token}, and use that token to add them again"
        ));
    }
    if *lost_keys + *lost_records > 0 && status.last_index > status.checkpoint_index {
        lines.push(format!(
            "the writes after revision {} are replayed without the unreadable data, so \
             transactions and increments that read it may have different results",
            status.revision
        ));
    }
    if damage.has_lost_writes {
        lines.push("its log cannot be read to the end, so the last writes may be lost".into());
    }
    if damage.is_inconsistent {
        lines.push("the damage cannot be located, so a value may be wrong or outdated".into());
    }
    lines
}

/// Returns why `replica` cannot be used. An interrupted recovery does not count as damage.
fn damage(replica: &StoredReplica) -> Option<String> {
    if replica.unfinished {
        return None;
    }

    let error = replica.identity.as_ref().err().or(replica.status.as_ref().err())?;
    Some(error.to_string())
}

/// Describes the surviving replicas and the next step.
fn describe_survey(survey: &Survey, args: &Recover) -> String {
    let mut out = format!("Surviving replicas of cluster {}:\n\n", survey.cluster_id());
    out.extend(survey.replicas().iter().map(|replica| describe_replica(replica, survey.best())));

    let Some(best) = survey.best() else {
        return out + "\nNone of them can be used. Restore a backup, if there is one.\n";
    };
    let state = if best.unfinished {
        format!("\nA recovery was interrupted in {}.\n", best.data_dir.display())
    } else {
        describe_best(survey, best)
    };
    if args.yes.is_some() {
        return out + &state;
    }

    let what = if best.unfinished { "finish it" } else { "create a new cluster from it" };
    let paths = args.data_dirs.iter().map(|path| format!(" --data-dir {}", path.display()));
    let force = if survey.has_majority() { " --force" } else { "" };
    let next = format!(
        "\nNothing was changed. To {what}:\n\n  {} recover{}{force} --yes {}\n",
        Names::current().server,
        paths.collect::<Vec<_>>().concat(),
        survey.cluster_id()
    );
    out + &state + &next
}

/// Describes one survivor, with a star if it is the `best`.
fn describe_replica(replica: &StoredReplica, best: Option<&StoredReplica>) -> String {
    let who = match &replica.identity {
        Ok((_, id, name)) => format!("{name} (id {id})"),
        Err(_) => "unknown".to_owned(),
    };
    let mark = if best == Some(replica) { "*" } else { " " };

    let state = if let Some(damage) = damage(replica) {
        format!("cannot be used: {damage}")
    } else if let Ok(status) = &replica.status {
        let OfflineStatus { term, last_index, committed_index, checkpoint_index, revision, .. } =
            status;
        format!(
            "last entry {last_index} of term {term}, known committed {committed_index}, checkpoint \
             {checkpoint_index} at revision {revision}"
        )
    } else {
        "a recovery was interrupted here".to_owned()
    };

    let mut lines = vec![state];
    lines.extend(replica.quarantine.clone());
    lines.extend(replica.status.iter().flat_map(describe_losses));
    format!("{mark} {who}  {}\n    {}\n", replica.data_dir.display(), lines.join("\n    "))
}

/// Describes the best survivor, the missing members and the possible data loss.
fn describe_best(survey: &Survey, best: &StoredReplica) -> String {
    let name = best.identity.as_ref().map_or("unknown", |(.., name)| name.as_str());
    let members = survey.members().iter().map(|MemberEntry { id, member, is_voter, .. }| {
        let votes = if *is_voter { "" } else { ", learner" };
        format!("{} (id {id}{votes})", member.name)
    });
    let missing =
        survey.missing().map(|MemberEntry { id, member, .. }| format!("{} (id {id})", member.name));
    let missing: Vec<_> = missing.collect();
    let missing = if missing.is_empty() {
        String::new()
    } else {
        format!("Missing or unusable: {}.\n", missing.join(", "))
    };

    let mut risk = if survey.has_majority() {
        "These replicas are a majority. Recovery is not needed: start them, and nothing is lost. If \
         they report `archive_ahead`, pass --force to give up the archived writes.\n"
            .to_owned()
    } else {
        format!(
            "What may be lost: writes that only the missing members had, including acknowledged ones if \
             {name} was behind when the others were lost.\nWhat may appear: writes in the log of {name} \
             that were never acknowledged.\n"
        )
    };
    risk.extend(survey.passed_over().map(|replica| {
        format!(
            "Warning: {} is not intact, but has later writes, which a recovery from {name} would \
             lose. To keep them, pass only that directory.\n",
            replica.data_dir.display()
        )
    }));

    format!(
        "\nThe best survivor is {name} (*): no intact replica has a later last log entry.\nIts last \
         known membership: {}.\n{missing}{risk}",
        members.collect::<Vec<_>>().join(", ")
    )
}
