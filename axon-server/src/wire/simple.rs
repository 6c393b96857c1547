//! The types of `/kv`: text keys and values.

use super::parse_object;
use axon_core::{NodeId, Revision};
use serde::{Deserialize, Serialize};
use std::borrow::Cow;
use utoipa::ToSchema;

/// The body of `PUT /kv/{key}`. Unknown fields are ignored.
#[derive(Debug, Deserialize, ToSchema)]
pub struct PutRequest<'a> {
    /// The value.
    #[serde(borrow)]
    pub value: Cow<'a, str>,
}

impl<'a> PutRequest<'a> {
    /// Parses a body.
    ///
    /// # Errors
    /// A description of the error.
    pub fn parse(body: &'a [u8]) -> Result<Self, String> {
        let expected = r#"{"value":"..."}"#;
        parse_object(body, expected)
    }
}

/// `{"status":"success", ...}`
#[derive(Debug, Serialize, ToSchema)]
pub struct Success {
    /// Always `success`.
    pub status: &'static str,
    /// For a put: the revision that stored the value.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schema(value_type = Option<u64>, nullable = false)]
    pub revision: Option<Revision>,
    /// For a leadership transfer: the id of the new leader.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schema(value_type = Option<u64>, nullable = false)]
    pub leader: Option<NodeId>,
}

impl Success {
    /// Success without further information.
    pub const PLAIN: Self = Self { status: "success", revision: None, leader: None };
}

/// The response to `GET /kv/{key}`.
#[derive(Debug, Serialize, ToSchema)]
pub struct Pair<'a> {
    /// The key.
    pub key: &'a str,
    /// The value.
    pub value: &'a str,
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used, reason = "tests")]
    use super::*;
    use crate::wire::tests::assert_json;

    #[test]
    fn responses_are_encoded_as_documented() {
        let written = Success { revision: Some(Revision(7)), ..Success::PLAIN };
        assert_json(&written, r#"{"status":"success","revision":7}"#);
        assert_json(&Success::PLAIN, r#"{"status":"success"}"#);
        let transferred = Success { leader: Some(NodeId(2)), ..Success::PLAIN };
        assert_json(&transferred, r#"{"status":"success","leader":2}"#);
        assert_json(&Pair { key: "a/\"", value: "" }, r#"{"key":"a/\"","value":""}"#);
    }

    #[test]
    fn a_value_without_escapes_is_borrowed() {
        let plain = PutRequest::parse(br#" {"value":"v", "more":[1]} "#).unwrap();
        assert!(matches!(plain.value, Cow::Borrowed("v")));
        let escaped = PutRequest::parse(br#"{"value":"\u0061"}"#).unwrap();
        assert!(matches!(escaped.value, Cow::Owned(text) if text == "a"));
    }
}
