//! Undo: `GET` returns the plan, and `POST` with the same query applies it.

use super::conditions;
use super::openapi::responses::{QUORUM, WRITE, problems};
use super::params::{Params, invalid};
use super::range::RangeParams;
use super::{Answer, Request, json, with_revision};
use crate::service::Call;
use crate::wire;
use crate::wire::problem::{Code, Problem};
use axon_core::access::Permission::{Read, Write};
use axon_core::limits::UNDO_BYTES_MAX;
use axon_core::{KeyRange, Revision, Undo, UndoPlan};
use std::sync::Arc;
use std::time::SystemTime;
use utoipa::IntoParams;

/// The default for the most keys in each list of a response.
const LIMIT_DEFAULT: usize = 1_000;

problems! {
    PlanProblems = [Code::Compacted, Code::FutureRevision, Code::TooLarge], QUORUM;
    ApplyProblems = [Code::Compacted, Code::FutureRevision, Code::TooLarge, Code::LeaseNotFound], WRITE, QUORUM;
}

// The query, which selects the changes to undo.
#[derive(IntoParams)]
#[into_params(parameter_in = Query)]
struct UndoQuery {
    /// Selects the changes made in this revision. Either this or `since` is required.
    #[param(value_type = Option<u64>)]
    revision: Option<Revision>,
    /// Selects the changes from this time on: milliseconds since 1970, or RFC 3339.
    #[param(value_type = Option<String>)]
    since: Option<SystemTime>,
    /// The last revision to select. Required for a `POST` with `since`: pass the `revision` from
    /// the plan.
    #[param(value_type = Option<u64>)]
    until: Option<Revision>,
    /// The caller needs permission for all of these keys.
    #[param(ignore, value_type = String)]
    keys: KeyRange,
    /// Selects only the changes made by this user.
    #[param(min_length = 1)]
    user: Option<String>,
    /// Restores each key that can be restored, even if that undoes only a part of a revision.
    #[param(required = false)]
    partial: bool,
    /// Stops after the transaction that reaches this many keys, so that a large undo can show its
    /// progress. Repeat the request until `remaining_count` is 0.
    #[param(minimum = 1)]
    step: Option<usize>,
    /// The maximum number of keys in each list of the response. Default 1,000.
    #[param(required = false)]
    limit: usize,
}

impl UndoQuery {
    fn parse(request: &Request) -> Result<Self, Problem> {
        let mut params = Params::parse(request.uri().query())?;
        let revision = params.revision("revision")?;
        let until = params.revision("until")?;
        let since = params.time("since")?;
        let keys = RangeParams::take(&mut params)?.range()?;
        // Not `Params::text`: an empty name must not select the changes of everybody.
        let user = params.bytes("user")?.map(|user| String::from_utf8_lossy(&user).into_owned());
        let limit = params.number("limit")?.map_or(LIMIT_DEFAULT, |limit| limit as usize);
        let step = params.count("step", usize::MAX)?;
        let partial = params.flag("partial")?;
        params.finish()?;

        Ok(Self { revision, since, until, keys, user, partial, step, limit })
    }

    /// Describes the selected revisions for the audit log, which must not contain keys.
    fn describe(&self) -> String {
        let parts = [
            self.revision.map(|revision| format!("revision={revision}")),
            self.since.map(|since| format!("since={}", wire::kv::millis(since))),
            self.until.map(|until| format!("until={until}")),
        ];
        parts.into_iter().flatten().collect::<Vec<_>>().join(" ")
    }

    fn undo(self) -> Result<Undo, Problem> {
        let mut undo = match (self.revision, self.since) {
            (Some(revision), None) => Undo::revision(revision),
            (None, Some(time)) => Undo::since(time),
            (Some(_), Some(_)) => {
                return Err(invalid("revision", "cannot be combined with `since`"));
            }
            (None, None) => return Err(invalid("revision", "or `since` is required")),
        };

        if let Some(until) = self.until {
            undo = undo.until(until);
        }
        undo = undo.range(self.keys);
        if let Some(user) = self.user {
            undo = undo.user(user);
        }
        if self.partial {
            undo = undo.partial();
        }
        Ok(undo)
    }
}

/// Previews an undo: returns the keys that it would restore or skip, without changing anything.
#[utoipa::path(
    get, path = "/v1/undo", tag = "data", operation_id = "plan_undo",
    params(RangeParams, UndoQuery),
    responses((status = 200, description = "The plan.", body = wire::undo::Undo<'_>), PlanProblems),
)]
pub(crate) async fn plan(call: Arc<Call>, request: Request) -> Answer {
    let selection = UndoQuery::parse(&request)?;
    call.authorize_read(selection.keys.clone()).await?;

    let limit = selection.limit;
    let Step { plan, remaining } = make_plan(&call, selection).await?;
    Ok(call.cluster.scan(move || json(&wire::undo::Undo::new(&plan, remaining, limit))).await)
}

/// Restores keys to their state before the selected changes.
///
/// Requires `read` and `write`, and permission to use any leases that the restored keys are
/// reattached to. An undo never overwrites a change that you did not select. Each revision is
/// undone completely or not at all, unless `partial` is set. Up to 512 keys are restored in a
/// single revision. After an error, repeat the request to restore the rest.
#[utoipa::path(
    post, path = "/v1/undo", tag = "data", operation_id = "undo",
    params(RangeParams, UndoQuery),
    responses(
        (status = 200, description = "The keys that were restored, and those that were skipped.", body = wire::undo::Undo<'_>,
            headers(("X-Axon-Revision" = u64, description = "The revision of the store after the undo."))),
        ApplyProblems,
    ),
)]
pub(crate) async fn apply(call: Arc<Call>, request: Request) -> Answer {
    let selection = UndoQuery::parse(&request)?;
    let selected = selection.describe();
    call.set_audit_object(&selected);
    call.authorize(&[Read(selection.keys.clone()), Write(selection.keys.clone())]).await?;

    // Without an end, the selection would include changes that were made after the client saw the
    // plan.
    if selection.since.is_some() && selection.until.is_none() {
        let reason = "is required with `since`: pass the `revision` that GET returns";
        return Err(invalid("until", reason));
    }
    let error = "undo does not support `Idempotency-Key`: it is safe to retry without one";
    conditions::reject_idempotency_key(request.headers(), error)?;

    let limit = selection.limit;
    let Step { plan, remaining } = make_plan(&call, selection).await?;
    let done = plan.apply().await?;

    call.set_audit_object(format!("{selected} new_revision={}", done.revision));
    Ok(with_revision(done.revision, json(&wire::undo::Undo::new(&done, remaining, limit))))
}

/// The part of an undo that one request covers.
struct Step {
    plan: UndoPlan,
    /// The number of keys that are left for later requests.
    remaining: usize,
}

async fn make_plan(call: &Call, selection: UndoQuery) -> Result<Step, Problem> {
    let step = selection.step;
    let undo = selection.undo()?;
    call.reserve(UNDO_BYTES_MAX).await?;
    let mut plan = call.store.undo(undo).await?;
    let remaining = step.map_or(0, |keys| plan.truncate(keys));

    // The caller may have lost a permission since it was authorized, and must not see changes that
    // were made after that.
    call.recheck_permissions()?;
    Ok(Step { plan, remaining })
}
