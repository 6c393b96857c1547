//! Findings and their kinds.

use crate::names::renamed;
use serde::{Deserialize, Serialize};

/// Something that an operator should know about a cluster. It lasts until its cause is gone.
///
/// A finding describes itself completely, so a member can pass on those of a newer release.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "client", derive(utoipa::ToSchema))]
#[non_exhaustive]
pub struct Finding {
    /// The name of its kind, such as `no_quorum` or `disk_full`. `docs/findings.md` lists them.
    pub kind: String,
    /// How urgent it is.
    pub severity: Severity,
    /// The name of the member that it is about, unless it is about the whole cluster.
    #[cfg_attr(feature = "client", schema(required = true))]
    pub member: Option<String>,
    /// What is wrong.
    pub text: String,
    /// What to do about it.
    pub remedy: String,
    /// How long it must last to be worth an alert. A restart or an election is over sooner.
    pub alert_after_seconds: u64,
}

impl Finding {
    /// Reports whether `other` is of the same kind, and about the same member.
    #[must_use]
    pub fn is_same(&self, other: &Self) -> bool {
        self.kind == other.kind && self.member == other.member
    }
}

/// How urgent a [`Finding`] is.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[cfg_attr(feature = "client", derive(utoipa::ToSchema))]
#[serde(rename_all = "snake_case")]
#[allow(clippy::exhaustive_enums, reason = "these are the three levels of alerting systems")]
pub enum Severity {
    /// It may be intended, and raises no alert.
    Info,
    /// It needs attention soon.
    Warning,
    /// Writes fail, or data is at risk.
    Critical,
}

impl Severity {
    /// Returns the name shown to people and programs.
    #[must_use]
    pub const fn as_str(self) -> &'static str {
        match self {
            Self::Info => "info",
            Self::Warning => "warning",
            Self::Critical => "critical",
        }
    }
}

/// What all findings of one kind have in common.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[non_exhaustive]
pub struct FindingKind {
    /// See [`Finding::kind`].
    pub name: &'static str,
    /// See [`Finding::severity`].
    pub severity: Severity,
    /// See [`Finding::alert_after_seconds`].
    pub alert_after_seconds: u64,
    /// When it is found.
    pub meaning: &'static str,
    /// What to do about it. `NAME` stands for the member.
    pub remedy: &'static str,
}

impl FindingKind {
    /// Returns a finding of this kind about `member`, or else about the cluster.
    pub(crate) fn finding(&self, member: Option<&str>, text: String) -> Finding {
        Finding {
            kind: self.name.into(),
            severity: self.severity,
            member: member.map(Into::into),
            text,
            remedy: renamed(self.remedy).replace("NAME", member.unwrap_or("the member")),
            alert_after_seconds: self.alert_after_seconds,
        }
    }
}
