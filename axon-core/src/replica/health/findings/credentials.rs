//! The findings about credentials that cannot be reloaded, or are about to expire.

use super::ReplicaFacts;
use crate::runtime;
use std::time::Duration;

/// How long before its expiry a certificate or a token becomes a finding.
const EXPIRES_SOON: Duration = Duration::from_hours(14 * 24);

pub(super) fn file_refused(facts: &ReplicaFacts<'_>) -> Option<String> {
    let reasons = facts.context.host.refused_files();
    if reasons.is_empty() {
        return None;
    }
    Some(format!("still uses the old content of a file: {}", reasons.join("; ")))
}

pub(super) fn certificate_expiring(facts: &ReplicaFacts<'_>) -> Option<String> {
    let expires = facts.context.host.certificate_expiry()?;
    let left = expires.saturating_sub(Duration::from_millis(runtime::wall_clock_millis()));

    if left.is_zero() {
        return Some("has an expired certificate".into());
    }
    let hours = left.as_secs() / 3_600;
    (left < EXPIRES_SOON).then(|| format!("has a certificate that expires in {hours} h"))
}

pub(super) fn token_expiring(facts: &ReplicaFacts<'_>) -> Option<String> {
    let access = facts.context.state.access();
    let now = facts.context.clocks.wall_millis() / 1_000;
    let expiring = access.expiring_tokens(now, EXPIRES_SOON);
    let first = expiring.iter().min_by_key(|token| token.expires)?;

    let when = match first.expires.saturating_sub(now) {
        0 => "has expired".into(),
        seconds => format!("expires in {} h", seconds / 3_600),
    };
    let others = match expiring.len() - 1 {
        0 => String::new(),
        more => format!(", and {more} more must be replaced soon"),
    };
    Some(format!("token {} of user {} {when}{others}", first.name.as_ref()?, first.user))
}
