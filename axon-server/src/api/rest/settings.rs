//! The settings and the quotas of the cluster.

use super::conditions;
use super::openapi::responses::{BODY, PRECONDITION, QUORUM, REPLICA, WRITE, problems};
use super::params::{Params, invalid};
use super::{Answer, Request, json, receive_json};
use crate::service::Call;
use crate::wire::problem::{Code, Problem};
use crate::wire::settings::{ClusterSettings, QuotaRequest, Quotas, SettingsChange};
use crate::wire::{self, Success};
use axon_core::KeyRange;
use axon_core::access::{Permission, Precondition};
use axon_core::settings::{Change, Quota, QuotaStatus};
use axon_core::status::EventKind;
use bytes::Bytes;
use std::sync::Arc;

const BODY_BYTES_MAX: usize = 4 << 10;

problems! {
    ReadProblems = REPLICA;
    ChangeProblems = BODY, WRITE, QUORUM;
    PutProblems = BODY, PRECONDITION, WRITE, QUORUM;
    RemoveProblems = [Code::TooLarge], PRECONDITION, WRITE, QUORUM;
}

/// Returns the cluster settings. Without a quorum, returns this node's local copy.
#[utoipa::path(
    get, path = "/v1/settings", tag = "cluster",
    responses((status = 200, description = "The settings.", body = ClusterSettings), ReadProblems),
)]
pub(crate) async fn settings(call: Arc<Call>, _: Request) -> Answer {
    // Catches up if that is possible.
    let _ = call.read_barrier().await;
    Ok(json(&ClusterSettings::from(call.cluster.settings()?)))
}

/// Updates cluster settings atomically.
#[utoipa::path(
    patch, path = "/v1/settings", tag = "cluster", operation_id = "change_settings",
    request_body(content = SettingsChange, example = json!({"name": "staging"})),
    responses((status = 200, description = "All settings, after the change.", body = ClusterSettings), ChangeProblems),
)]
pub(crate) async fn change(call: Arc<Call>, request: Request) -> Answer {
    let expected = r#"{"history_age_seconds":3600}"#;
    let parse = |body: &[u8]| wire::parse_object(body, expected);
    let change: SettingsChange = receive_json(&call, request, BODY_BYTES_MAX, parse).await?;
    let described = describe(&change);
    call.set_audit_object(&described);

    call.change_settings(change.changes()).await?;
    let text =
        format!("{} changed the settings: {described}", call.user().unwrap_or("an operator"));
    call.cluster.record_event(EventKind::SettingsChanged, &text).ok();

    Ok(json(&ClusterSettings::from(call.cluster.settings()?)))
}

/// Lists the quotas with their usage. Without a quorum, returns this node's local copy.
///
/// Users without `monitor` see only the quotas for prefixes that they may read or write.
#[utoipa::path(
    get, path = "/v1/quotas", tag = "cluster",
    responses((status = 200, description = "The quotas.", body = Quotas<'_>), ReadProblems),
)]
pub(crate) async fn quotas(call: Arc<Call>, _: Request) -> Answer {
    // Catches up if that is possible.
    let _ = call.read_barrier().await;
    let access = call.cluster.access()?;

    let is_visible = |status: &&QuotaStatus| {
        let Some(user) = call.caller.name() else { return true };
        let keys = KeyRange::prefix(&status.prefix);
        let any_of = [Permission::Monitor, Permission::Read(keys.clone()), Permission::Write(keys)];
        any_of.iter().any(|permission| access.allows(user, permission))
    };

    let statuses = call.cluster.quotas()?;
    Ok(json(&Quotas { quotas: statuses.iter().filter(is_visible).map(Into::into).collect() }))
}

/// Creates or replaces the quota for a prefix.
///
/// A write that would raise the usage above a limit fails with 507 and `quota_exceeded`. Deletes
/// are always allowed. The quota may be lower than the current usage.
#[utoipa::path(
    put, path = "/v1/quotas", tag = "cluster", operation_id = "put_quota",
    params(
        ("prefix" = String, Query, description = "The prefix; empty for the whole store.", example = "shop/"),
        ("If-None-Match" = Option<String>, Header, description = "`*`: fails with `already_exists` if the quota exists."),
        ("If-Match" = Option<String>, Header, description = "The `etag` that the quota must have, or `*` for any. Fails with `not_found` if the quota does not exist."),
    ),
    request_body(content = QuotaRequest, example = json!({"bytes_max": 1_073_741_824})),
    responses((status = 200, description = "The quota was created or replaced.", body = Success), PutProblems),
)]
pub(crate) async fn put_quota(call: Arc<Call>, request: Request) -> Answer {
    let prefix = prefix(&request)?;
    let precondition = conditions::precondition(request.headers())?;
    let expected = r#"{"bytes_max":1000,"keys_max":10}"#;
    let parse = |body: &[u8]| wire::parse_object(body, expected);
    let limits: QuotaRequest = receive_json(&call, request, BODY_BYTES_MAX, parse).await?;
    call.set_audit_object(format!("prefix={} {}", prefix.escape_ascii(), describe(&limits)));

    let mut changes = Vec::new();
    if let Some(precondition) = precondition {
        changes.push(Change::CheckQuota { prefix: prefix.clone(), precondition });
    }
    let quota = Quota::new(limits.bytes_max, limits.keys_max);
    changes.push(Change::SetQuota { prefix, quota });

    call.change_settings(changes).await?;
    Ok(json(&Success::PLAIN))
}

/// Removes the quota for a prefix.
#[utoipa::path(
    delete, path = "/v1/quotas", tag = "cluster", operation_id = "delete_quota",
    params(
        ("prefix" = String, Query, description = "The prefix; empty for the whole store.", example = "shop/"),
        ("If-Match" = Option<String>, Header, description = "The `etag` that the quota must have, or `*` for any. Fails with `not_found` if the quota does not exist."),
    ),
    responses((status = 200, description = "The quota was removed.", body = Success), RemoveProblems),
)]
pub(crate) async fn delete_quota(call: Arc<Call>, request: Request) -> Answer {
    let prefix = prefix(&request)?;
    call.set_audit_object(format!("prefix={}", prefix.escape_ascii()));

    // An unknown prefix is an error, or a mistyped one would leave its quota in place, unnoticed.
    let precondition =
        conditions::precondition(request.headers())?.unwrap_or(Precondition::Present);
    let check = Change::CheckQuota { prefix: prefix.clone(), precondition };

    call.change_settings(vec![check, Change::RemoveQuota(prefix)]).await?;
    Ok(json(&Success::PLAIN))
}

/// Returns the prefix in the query. It is required, because the default would be the whole store.
fn prefix(request: &Request) -> Result<Bytes, Problem> {
    let mut params = Params::parse(request.uri().query())?;
    let prefix = params.bytes("prefix")?;
    params.finish()?;
    prefix.ok_or_else(|| invalid("prefix", "is required; leave it empty for the whole store"))
}

/// Lists the members of a request that are set, for the audit log.
fn describe(request: &impl serde::Serialize) -> String {
    let document = serde_json::json!(request);
    let members = document.as_object().into_iter().flatten();

    let given = members.filter(|(_, value)| !value.is_null());
    given.map(|(name, value)| format!("{name}={value}")).collect::<Vec<_>>().join(" ")
}
