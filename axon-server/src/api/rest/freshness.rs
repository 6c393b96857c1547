//! The routes of keys under `/v1`: keys are any bytes, values are raw bodies.
//!
//! * `X-Axon-Revision` is the revision that a write created, or the one that a read saw, even if the key does
//!   not exist.
//! * Caches must revalidate every response.
//! * Unknown parameters and unsupported headers are rejected, not ignored.

use super::{election, history, lock, range, txn, value};
use crate::api::rest::params::{Params, invalid};
use crate::api::rest::{APPLIED_INDEX, with_revision};
use crate::auth::caller::Caller;
use crate::net::RequestBody;
use crate::service::metrics::Route;
use crate::service::node::Shared;
use crate::wire::problem::Problem;
use axon_core::store::{ReadConsistency, Snapshot};
use axon_core::types::{LogIndex, Revision};
use axon_core::{Error, Store};
use axum::body::Body;
use axum::http::header::CACHE_CONTROL;
use axum::http::{HeaderValue, Request, Response};
use axum::response::IntoResponse;
use std::borrow::Cow;
use utoipa::{IntoParams, ToSchema};

pub(super) const PAIRS: &str = "/v1/kv/";
pub(super) const HISTORIES: &str = "/v1/history/";
pub(super) const LOCKS: &str = "/v1/locks/";
pub(super) const ELECTIONS: &str = "/v1/elections/";

/// Returns the route of `path` if it is one of this module.
pub(crate) fn route(path: &str) -> Option<Route> {
    match path {
        "/v1/kv" => Some(Route::V1_RANGE),
        "/v1/txn" => Some(Route::V1_TXN),
        _ if path.starts_with(PAIRS) => Some(Route::V1_PAIR),
        _ if path.starts_with(HISTORIES) => Some(Route::V1_HISTORY),
        _ if path.starts_with(LOCKS) => Some(Route::V1_LOCK),
        _ if path.starts_with(ELECTIONS) => Some(Route::V1_ELECTION),
        _ => None,
    }
}

/// Answers a request. `route` comes from [`route`].
pub(crate) async fn answer(
    shared: &Shared,
    caller: &Caller,
    route: Route,
    request: Request<RequestBody>,
) -> Response<Body> {
    let result = match route {
        Route::V1_PAIR => value::answer(shared, caller, request).await,
        Route::V1_RANGE => Box::pin(range::answer(shared, caller, request)).await,
        Route::V1_HISTORY => Box::pin(history::answer(shared, caller, request)).await,
        Route::V1_LOCK => Box::pin(lock::answer(shared, caller, request)).await,
        Route::V1_ELECTION => Box::pin(election::answer(shared, caller, request)).await,
        _ => Box::pin(txn::answer(shared, caller, request)).await,
    };
    let mut response = result.unwrap_or_else(Problem::into_response);
    let no_store = HeaderValue::from_static("no-store");
    response.headers_mut().entry(CACHE_CONTROL).or_insert(no_store);
    response
}

/// The consistency and the revision of a read.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, IntoParams)]
#[into_params(parameter_in = Query)]
pub(crate) struct Freshness {
    /// `linearizable` (the default; sees all acknowledged writes) or `local` (reads what this node has
    /// applied, which may be stale; works without a leader).
    #[param(inline)]
    consistency: Option<Consistency>,
    /// Reads this revision or a later one from this node, without contacting the leader.
    #[param(value_type = Option<u64>)]
    min_revision: Option<Revision>,
    /// Reads the store as of this revision.
    #[param(value_type = Option<u64>)]
    pub(super) revision: Option<Revision>,
}

/// The values of `consistency`.
#[derive(Debug, Clone, Copy, PartialEq, Eq, ToSchema)]
#[schema(rename_all = "lowercase")]
pub(super) enum Consistency {
    Linearizable,
    Local,
}

impl Freshness {
    /// Parses `consistency`, `min_revision` and `revision`.
    pub(super) fn take(params: &mut Params<'_>) -> Result<Self, Problem> {
        let revision = params.revision("revision")?;
        let freshness = Self { revision, ..Self::take_current(params)? };
        if revision.is_some() && freshness.min_revision.is_some() {
            return Err(invalid("min_revision", "cannot be combined with `revision`"));
        }
        Ok(freshness)
    }

    /// Parses `consistency` and `min_revision`.
    pub(super) fn take_current(params: &mut Params<'_>) -> Result<Self, Problem> {
        let choices = [("linearizable", Consistency::Linearizable), ("local", Consistency::Local)];
        let consistency = params.choice("consistency", &choices)?;
        let min_revision = params.revision("min_revision")?;
        if min_revision.is_some() && consistency == Some(Consistency::Linearizable) {
            let reason = "cannot be combined with `consistency=linearizable`";
            return Err(invalid("min_revision", reason));
        }
        Ok(Self { consistency, min_revision, revision: None })
    }

    /// Returns a store with this consistency; `revision` is not considered.
    pub(super) fn store<'a>(&self, shared: &'a Shared) -> Cow<'a, Store> {
        match (self.min_revision, self.consistency) {
            (Some(revision), _) => {
                let at_least = ReadConsistency::AtLeast(revision);
                Cow::Owned(shared.store.with_consistency(at_least))
            }
            (None, Some(Consistency::Local)) => Cow::Borrowed(&shared.local),
            (None, _) => Cow::Borrowed(&shared.store),
        }
    }

    pub(super) async fn snapshot(&self, shared: &Shared) -> Result<Snapshot, Error> {
        let store = self.store(shared);
        match self.revision {
            Some(revision) => store.snapshot_at(revision).await,
            None => store.snapshot().await,
        }
    }

    /// Adds the revision to `response`, and for a local read what this node has applied.
    pub(super) fn add_headers(
        &self,
        revision: Revision,
        applied_index: LogIndex,
        mut response: Response<Body>,
    ) -> Response<Body> {
        let local = self.consistency == Some(Consistency::Local) || self.min_revision.is_some();
        if local {
            response.headers_mut().insert(APPLIED_INDEX, HeaderValue::from(applied_index.0));
        }
        with_revision(revision, response)
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used, reason = "tests")]
    use super::*;

    #[test]
    fn finds_routes_by_path() {
        for (path, route) in [
            ("/v1/kv", Some(Route::V1_RANGE)),
            ("/v1/kv/", Some(Route::V1_PAIR)),
            ("/v1/kv/a/b", Some(Route::V1_PAIR)),
            ("/v1/history/a", Some(Route::V1_HISTORY)),
            ("/v1/txn", Some(Route::V1_TXN)),
            ("/v1/txn/", None),
            ("/v1/locks/a/b", Some(Route::V1_LOCK)),
            ("/v1/elections/a", Some(Route::V1_ELECTION)),
            ("/v1/locks", None),
            ("/v1/history", None),
            ("/v1/kvs", None),
            ("/kv/a", None),
        ] {
            assert_eq!(super::route(path), route, "{path}");
        }
    }

    #[test]
    fn rejects_contradictory_consistency_parameters() {
        let take = |query| {
            let mut params = Params::parse(Some(query)).unwrap();
            Freshness::take(&mut params).is_ok() && params.finish().is_ok()
        };
        for valid in [
            "",
            "consistency=local",
            "consistency=linearizable&revision=3",
            "min_revision=3",
            "consistency=local&min_revision=3",
            "revision=0",
        ] {
            assert!(take(valid), "{valid}");
        }
        for invalid in [
            "consistency=",
            "consistency=stale",
            "consistency=linearizable&min_revision=3",
            "revision=3&min_revision=3",
            "revision=latest",
            "revision=",
        ] {
            assert!(!take(invalid), "{invalid}");
        }
    }
}
