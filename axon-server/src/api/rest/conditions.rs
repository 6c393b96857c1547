//! Request headers that change the response: entity tags, `Idempotency-Key` and `Accept`.
//!
//! The entity tag of a key is the revision of its last change, in quotes. Its envelope has a tag of
//! its own, or a cache would return one representation for the other. `If-Match` takes either. The
//! tag of a user, a role or a quota is its fingerprint.
//!
//! Reads support all conditions of RFC 9110. A write compares one revision of one key, so it
//! supports `If-Match` with one tag or `*`, and `If-None-Match: *`. Any other condition is
//! rejected: ignoring it would do a write that the client wanted to prevent.

use super::params::parse_digits;
use crate::service::IDEMPOTENCY_KEY;
use crate::wire::problem::Problem;
use axon_core::access::{Fingerprint, Precondition};
use axon_core::limits::IDEMPOTENCY_KEY_BYTES_MAX;
use axon_core::{Compare, Relation, Revision, Store};
use axum::http::header::{ACCEPT, IF_MATCH, IF_NONE_MATCH};
use axum::http::{HeaderMap, HeaderName, HeaderValue};
use bytes::Bytes;
use std::borrow::Cow;

/// Follows the revision in the tag of an envelope.
const ENVELOPE_SUFFIX: &str = "-json";

/// How a response presents a key.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Representation {
    Value,
    Envelope,
}

impl Representation {
    /// Returns the entity tag of a key that was last changed by `revision`.
    pub(crate) fn etag(self, revision: Revision) -> HeaderValue {
        let etag = format!("\"{}\"", self.opaque_tag(revision));
        HeaderValue::try_from(etag).expect("a tag is a valid header")
    }

    fn opaque_tag(self, revision: Revision) -> String {
        match self {
            Self::Value => revision.to_string(),
            Self::Envelope => format!("{revision}{ENVELOPE_SUFFIX}"),
        }
    }
}

/// The value of `If-Match` or `If-None-Match`.
#[derive(Debug, PartialEq, Eq)]
enum Tags {
    /// `*`
    Any,
    Listed(Vec<Tag>),
}

/// An entity tag.
#[derive(Debug, PartialEq, Eq)]
struct Tag {
    /// Whether it has the prefix `W/`.
    is_weak: bool,
    /// The text between its quotes.
    opaque: Vec<u8>,
}

/// How entity tags are compared (RFC 9110, 8.8.3.2).
#[derive(Clone, Copy, PartialEq, Eq)]
enum EtagComparison {
    /// A weak tag never matches.
    Strong,
    Weak,
}

impl Tags {
    /// Parses the header `name`, which may have several lines.
    fn parse(headers: &HeaderMap, name: &HeaderName) -> Result<Option<Self>, Problem> {
        let lines: Vec<&[u8]> = headers.get_all(name).iter().map(HeaderValue::as_bytes).collect();
        match lines[..] {
            [] => return Ok(None),
            [line] if line.trim_ascii() == b"*" => return Ok(Some(Self::Any)),
            _ => {}
        }

        let mut listed = Vec::new();
        for line in lines {
            let tags = parse_list(line).ok_or_else(|| {
                invalid(name, "must be `*` or a comma-separated list of quoted entity tags")
            })?;
            listed.extend(tags);
        }
        Ok(Some(Self::Listed(listed)))
    }

    /// Reports whether they match a `representation` of a key that was last changed by `current`.
    /// An absent key matches nothing.
    fn match_key(
        &self,
        current: Option<Revision>,
        representation: Representation,
        comparison: EtagComparison,
    ) -> bool {
        let Some(current) = current else { return false };
        let Self::Listed(tags) = self else { return true };

        let opaque = representation.opaque_tag(current);
        let mut comparable =
            tags.iter().filter(|tag| comparison == EtagComparison::Weak || !tag.is_weak);
        comparable.any(|tag| tag.opaque == opaque.as_bytes())
    }
}

/// Parses a comma-separated list of at least one entity tag.
fn parse_list(line: &[u8]) -> Option<Vec<Tag>> {
    let mut tags = Vec::new();
    let mut rest = line.trim_ascii();

    loop {
        // Lists may have empty elements (RFC 9110, 5.6.1.2).
        while let Some(after) = rest.strip_prefix(b",") {
            rest = after.trim_ascii_start();
        }
        if rest.is_empty() {
            return if tags.is_empty() { None } else { Some(tags) };
        }

        let (tag, after) = parse_tag(rest)?;
        tags.push(tag);

        rest = after.trim_ascii_start();
        if !rest.is_empty() && !rest.starts_with(b",") {
            return None;
        }
    }
}

/// Parses the entity tag at the start of `text`. Returns it and the text after it.
fn parse_tag(text: &[u8]) -> Option<(Tag, &[u8])> {
    let is_weak = text.starts_with(b"W/");
    let opened = text.strip_prefix(b"W/").unwrap_or(text).strip_prefix(b"\"")?;
    let end = opened.iter().position(|byte| *byte == b'"')?;

    // `etagc` in RFC 9110, 8.8.3: no spaces, quotes or control characters.
    let opaque = &opened[..end];
    if !opaque.iter().all(|byte| matches!(byte, 0x21 | 0x23..=0x7e | 0x80..)) {
        return None;
    }
    Some((Tag { is_weak, opaque: opaque.to_vec() }, &opened[end + 1..]))
}

fn invalid(name: &HeaderName, reason: &str) -> Problem {
    // In the usual capitalization; `HeaderName` is lowercase.
    let name = if name == IF_MATCH { "If-Match" } else { "If-None-Match" };
    Problem::bad_request(format!("`{name}` {reason}")).detail("header", name)
}

/// The result of the conditions of a read.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum ReadDecision {
    /// The value is returned.
    Met,
    /// The client already has the value: 304.
    NotModified,
    /// The key does not have the expected revision: 412.
    Failed,
}

/// Evaluates the conditions of a read of a key that was last changed by `current`, in the order of
/// RFC 9110.
pub(crate) fn evaluate(
    headers: &HeaderMap,
    current: Option<Revision>,
    representation: Representation,
) -> Result<ReadDecision, Problem> {
    let is_expected = |tags: Tags| {
        let all = [Representation::Value, Representation::Envelope];
        all.into_iter().any(|any| tags.match_key(current, any, EtagComparison::Strong))
    };
    if !Tags::parse(headers, &IF_MATCH)?.is_none_or(is_expected) {
        return Ok(ReadDecision::Failed);
    }

    let known = Tags::parse(headers, &IF_NONE_MATCH)?;
    if known.is_some_and(|tags| tags.match_key(current, representation, EtagComparison::Weak)) {
        return Ok(ReadDecision::NotModified);
    }
    Ok(ReadDecision::Met)
}

/// The one condition that a write may have.
enum WriteCondition {
    Absent,
    Present,
    /// `If-Match` with these tags.
    Tagged(Vec<Tag>),
}

impl WriteCondition {
    fn parse(headers: &HeaderMap) -> Result<Option<Self>, Problem> {
        let expected = Tags::parse(headers, &IF_MATCH)?;
        let unexpected = Tags::parse(headers, &IF_NONE_MATCH)?;

        match (expected, unexpected) {
            (None, None) => Ok(None),
            (Some(Tags::Any), None) => Ok(Some(Self::Present)),
            (Some(Tags::Listed(tags)), None) => Ok(Some(Self::Tagged(tags))),
            (None, Some(Tags::Any)) => Ok(Some(Self::Absent)),
            (None, Some(Tags::Listed(_))) => Err(invalid(&IF_NONE_MATCH, "must be `*` on a write")),
            (Some(_), Some(_)) => {
                Err(invalid(&IF_NONE_MATCH, "cannot be combined with `If-Match`"))
            }
        }
    }
}

/// Returns the condition of a write of `key`, if it has one.
pub(crate) fn compare_of_write(
    headers: &HeaderMap,
    key: &Bytes,
) -> Result<Option<Compare>, Problem> {
    let Some(condition) = WriteCondition::parse(headers)? else { return Ok(None) };

    let compare = match condition {
        WriteCondition::Absent => Compare::absent(key.clone()),
        WriteCondition::Present => Compare::present(key.clone()),
        WriteCondition::Tagged(tags) => {
            let reason =
                "must be `*` or one entity tag on a write: a quoted revision, as in `ETag`";
            let revision = number(&tags).ok_or_else(|| invalid(&IF_MATCH, reason))?;
            Compare::mod_revision(key.clone(), Relation::Equal, Revision(revision))
        }
    };
    Ok(Some(compare))
}

/// Returns what the write of a user, a role or a quota is restricted to, if anything.
pub(crate) fn precondition(headers: &HeaderMap) -> Result<Option<Precondition>, Problem> {
    match WriteCondition::parse(headers)? {
        None => Ok(None),
        Some(WriteCondition::Absent) => Ok(Some(Precondition::Absent)),
        Some(WriteCondition::Present) => Ok(Some(Precondition::Present)),
        Some(WriteCondition::Tagged(tags)) => {
            let reason =
                "must be `*` or one entity tag: the `etag` from the list, including its quotes";
            let fingerprint = number(&tags).ok_or_else(|| invalid(&IF_MATCH, reason))?;
            Ok(Some(Precondition::Unchanged(Fingerprint(fingerprint))))
        }
    }
}

/// Returns the number in `tags`, if they are a single tag of the form that this server returns.
fn number(tags: &[Tag]) -> Option<u64> {
    let [Tag { is_weak: false, opaque }] = tags else { return None };

    // This also rejects 0, which a compare would take for an absent key.
    if opaque.starts_with(b"0") {
        return None;
    }
    parse_digits(opaque.strip_suffix(ENVELOPE_SUFFIX.as_bytes()).unwrap_or(opaque))
}

/// Rejects `Idempotency-Key` on a route that does not support it. `error` says what to do instead.
pub(crate) fn reject_idempotency_key(
    headers: &HeaderMap,
    error: &'static str,
) -> Result<(), Problem> {
    if headers.contains_key(IDEMPOTENCY_KEY) {
        return Err(Problem::bad_request(error).detail("header", "Idempotency-Key"));
    }
    Ok(())
}

/// Returns `store`, with the idempotency key of the request if it has one.
pub(crate) fn idempotent<'a>(
    store: &'a Store,
    headers: &HeaderMap,
) -> Result<Cow<'a, Store>, Problem> {
    let mut keys = headers.get_all(IDEMPOTENCY_KEY).iter();
    let Some(key) = keys.next() else { return Ok(Cow::Borrowed(store)) };

    let is_valid = (1..=IDEMPOTENCY_KEY_BYTES_MAX).contains(&key.len())
        && key.as_bytes().iter().all(u8::is_ascii_graphic);
    let is_repeated = keys.next().is_some();
    if !is_valid || is_repeated {
        let error = format!(
            "`Idempotency-Key` must appear only once and contain 1 to {IDEMPOTENCY_KEY_BYTES_MAX} \
             printable ASCII characters"
        );
        return Err(Problem::bad_request(error).detail("header", "Idempotency-Key"));
    }

    Ok(Cow::Owned(store.with_idempotency_key(Bytes::copy_from_slice(key.as_bytes()))?))
}

/// Reports whether `Accept` names `media_type` explicitly, with at least the weight of `default`.
pub(crate) fn accepts(headers: &HeaderMap, media_type: &str, default: &str) -> bool {
    let wanted = weight(headers, media_type);
    wanted > 0.0 && wanted >= weight(headers, default)
}

/// Returns the highest weight that `Accept` gives to `media_type`; 0 if it does not name it.
fn weight(headers: &HeaderMap, media_type: &str) -> f32 {
    let lines = headers.get_all(ACCEPT).iter().filter_map(|line| line.to_str().ok());
    let ranges = lines.flat_map(|line| line.split(','));
    ranges.map(|range| weight_in_range(range, media_type)).fold(0.0, f32::max)
}

/// Like [`weight`], for one element of `Accept`, such as `application/json;q=0.5`.
fn weight_in_range(range: &str, media_type: &str) -> f32 {
    let mut parts = range.split(';').map(str::trim);
    if !parts.next().is_some_and(|name| name.eq_ignore_ascii_case(media_type)) {
        return 0.0;
    }

    let mut parameters = parts.filter_map(|part| part.split_once('='));
    match parameters.find(|(name, _)| name.trim().eq_ignore_ascii_case("q")) {
        Some((_, weight)) => weight.trim().parse().unwrap_or(0.0),
        None => 1.0,
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used, reason = "tests")]
    use super::*;
    use proptest::prelude::*;

    fn headers(lines: &[(HeaderName, &str)]) -> HeaderMap {
        let mut headers = HeaderMap::new();
        for (name, line) in lines {
            headers.append(name, HeaderValue::from_bytes(line.as_bytes()).unwrap());
        }
        headers
    }

    fn read(name: HeaderName, line: &str, current: Option<u64>) -> Option<ReadDecision> {
        evaluate(&headers(&[(name, line)]), current.map(Revision), Representation::Value).ok()
    }

    #[test]
    fn conditions_of_reads_follow_rfc_9110() {
        use ReadDecision::{Failed, Met, NotModified};
        let cases = [
            ("\"17\"", Some(17), NotModified, Met),
            ("\"17\"", Some(18), Met, Failed),
            ("\"17\"", None, Met, Failed),
            ("W/\"17\"", Some(17), NotModified, Failed),
            ("*", Some(17), NotModified, Met),
            ("*", None, Met, Failed),
            ("\"a,b\" , ,\"17\"", Some(17), NotModified, Met),
            ("\"\"", Some(17), Met, Failed),
            ("\"017\"", Some(17), Met, Failed),
        ];
        for (line, current, none_match, matched) in cases {
            assert_eq!(read(IF_NONE_MATCH, line, current), Some(none_match), "{line}");
            assert_eq!(read(IF_MATCH, line, current), Some(matched), "{line}");
        }

        let both = headers(&[(IF_NONE_MATCH, "\"17\""), (IF_MATCH, "\"16\"")]);
        assert_eq!(
            evaluate(&both, Some(Revision(17)), Representation::Value).unwrap(),
            Failed,
            "If-Match takes precedence"
        );

        let lines = headers(&[(IF_NONE_MATCH, "\"16\""), (IF_NONE_MATCH, "\"17\"")]);
        assert_eq!(
            evaluate(&lines, Some(Revision(17)), Representation::Value).unwrap(),
            NotModified
        );
    }

    #[test]
    fn rejects_malformed_lists_of_tags() {
        for line in ["", "17", "\"17", "w/\"17\"", "\"1\" \"2\"", "*, \"1\"", ",", "\"a b\"", "W/"]
        {
            assert_eq!(read(IF_MATCH, line, Some(17)), None, "{line}");
            assert_eq!(read(IF_NONE_MATCH, line, Some(17)), None, "{line}");
        }
    }

    #[test]
    fn a_write_accepts_one_tag_or_a_wildcard() {
        let key = Bytes::from("k");
        let write = |lines: &[_]| compare_of_write(&headers(lines), &key).ok();
        assert_eq!(write(&[]), Some(None));
        assert_eq!(write(&[(IF_NONE_MATCH, "*")]), Some(Some(Compare::absent("k"))));
        assert_eq!(write(&[(IF_MATCH, "*")]), Some(Some(Compare::present("k"))));
        let at = Compare::mod_revision("k", Relation::Equal, Revision(17));
        assert_eq!(write(&[(IF_MATCH, " \"17\" ")]), Some(Some(at)));

        let tags =
            ["W/\"17\"", "\"1\", \"2\"", "\"x\"", "\"0\"", "\"017\"", "\"\"", "17", "\"-1\""];
        for line in tags {
            assert_eq!(write(&[(IF_MATCH, line)]), None, "{line}");
        }
        assert_eq!(write(&[(IF_NONE_MATCH, "\"17\"")]), None);
        assert_eq!(write(&[(IF_MATCH, "*"), (IF_NONE_MATCH, "*")]), None);
        assert_eq!(write(&[(IF_MATCH, "\"1\""), (IF_MATCH, "\"2\"")]), None);
    }

    #[test]
    fn a_media_type_must_be_named_explicitly() {
        let accepted = |line: &str| {
            let headers = headers(&[(ACCEPT, line)]);
            accepts(&headers, "application/json", "application/octet-stream")
        };
        for line in [
            "application/json",
            "Application/JSON; charset=utf-8",
            "text/html, application/json;q=0.1, */*",
            "application/octet-stream;q=0.5, application/json",
        ] {
            assert!(accepted(line), "{line}");
        }
        for line in [
            "*/*",
            "application/*",
            "",
            "application/json;q=0",
            "application/json; Q=x",
            "application/octet-stream, application/json;q=0.9",
            "application/jsonx",
        ] {
            assert!(!accepted(line), "{line}");
        }
        assert!(!accepts(&HeaderMap::new(), "application/json", "*/*"));
    }

    proptest! {
        #[test]
        fn any_header_is_parsed_or_rejected(line in r#"[ -~é]{0,20}|([W/"*, 0-9]){0,20}"#) {
            let both = headers(&[(IF_MATCH, &line), (IF_NONE_MATCH, &line)]);
            let _ = evaluate(&both, Some(Revision(1)), Representation::Value);
        }
    }
}
