//! The parameters that choose how current a read is.

use super::params::{Params, invalid};
use super::{APPLIED_INDEX, with_revision};
use crate::service::Call;
use crate::wire::problem::Problem;
use axon_core::serve::{LocalSnapshot, ReadKeys};
use axon_core::{Error, LogIndex, ReadConsistency, Revision};
use axum::body::Body;
use axum::http::{HeaderValue, Response};
use utoipa::{IntoParams, ToSchema};

/// The consistency and the revision of a read.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, IntoParams)]
#[into_params(parameter_in = Query)]
pub(crate) struct Freshness {
    /// `linearizable` (the default; sees all acknowledged writes) or `local` (reads what this
    /// node has applied, which may be stale; works without a leader).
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

impl Consistency {
    /// Parses `consistency`.
    pub(super) fn take(params: &mut Params<'_>) -> Result<Option<Self>, Problem> {
        let choices = [("linearizable", Self::Linearizable), ("local", Self::Local)];
        params.choice("consistency", &choices)
    }
}

impl Freshness {
    /// Parses `consistency`, `min_revision` and `revision`.
    pub(super) fn take(params: &mut Params<'_>) -> Result<Self, Problem> {
        let revision = params.revision("revision")?;
        let freshness = Self { revision, ..Self::take_without_revision(params)? };

        if revision.is_some() && freshness.min_revision.is_some() {
            return Err(invalid("min_revision", "cannot be combined with `revision`"));
        }
        Ok(freshness)
    }

    /// Parses `consistency` and `min_revision`.
    pub(super) fn take_without_revision(params: &mut Params<'_>) -> Result<Self, Problem> {
        let consistency = Consistency::take(params)?;
        let min_revision = params.revision("min_revision")?;

        if min_revision.is_some() && consistency == Some(Consistency::Linearizable) {
            let reason = "cannot be combined with `consistency=linearizable`";
            return Err(invalid("min_revision", reason));
        }
        Ok(Self { consistency, min_revision, revision: None })
    }

    /// Returns the consistency of a read without a `revision`.
    pub(super) fn consistency(&self) -> ReadConsistency {
        match (self.min_revision, self.consistency) {
            (Some(revision), _) => ReadConsistency::AtLeast(revision),
            (None, Some(Consistency::Local)) => ReadConsistency::Local,
            (None, _) => ReadConsistency::Linearizable,
        }
    }

    /// Takes the snapshot that a read of `keys` sees.
    pub(super) async fn snapshot(
        &self,
        call: &Call,
        keys: ReadKeys<'_>,
    ) -> Result<LocalSnapshot, Error> {
        match self.revision {
            Some(revision) => call.cluster.snapshot_at(revision).await,
            None => call.cluster.snapshot(self.consistency(), keys).await,
        }
    }

    /// Adds the `revision` that was read to `response`, and for a local read the `applied_index`.
    pub(super) fn add_headers(
        &self,
        revision: Revision,
        applied_index: LogIndex,
        mut response: Response<Body>,
    ) -> Response<Body> {
        let is_local = self.consistency == Some(Consistency::Local) || self.min_revision.is_some();
        if is_local {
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
