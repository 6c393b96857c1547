//! How the fields of a [`Status`](super::Status) are written in JSON, where that differs from
//! serde's defaults.

use crate::types::ClusterId;
use serde::de::Error;
use serde::{Deserialize, Deserializer, Serialize, Serializer};
use std::time::{Duration, SystemTime, UNIX_EPOCH};

/// A type that has another form in JSON.
pub(super) trait JsonField: Sized {
    type Json: Serialize + for<'de> Deserialize<'de>;

    fn to_json(&self) -> Self::Json;

    /// Returns `None` if `json` is invalid.
    fn from_json(json: Self::Json) -> Option<Self>;
}

pub(super) fn serialize<T: JsonField, S: Serializer>(field: &T, out: S) -> Result<S::Ok, S::Error> {
    field.to_json().serialize(out)
}

pub(super) fn deserialize<'de, T: JsonField, D: Deserializer<'de>>(
    input: D,
) -> Result<T, D::Error> {
    T::from_json(T::Json::deserialize(input)?).ok_or_else(|| D::Error::custom("invalid value"))
}

impl<T: JsonField> JsonField for Option<T> {
    type Json = Option<T::Json>;

    fn to_json(&self) -> Self::Json {
        self.as_ref().map(T::to_json)
    }

    fn from_json(json: Self::Json) -> Option<Self> {
        match json {
            None => Some(None),
            Some(json) => T::from_json(json).map(Some),
        }
    }
}

/// Milliseconds, to three decimals.
impl JsonField for Duration {
    type Json = f64;

    fn to_json(&self) -> f64 {
        self.as_micros() as f64 / 1e3
    }

    fn from_json(millis: f64) -> Option<Self> {
        Some(Self::from_micros((millis * 1e3).round() as u64))
    }
}

/// Milliseconds since 1970.
impl JsonField for SystemTime {
    type Json = u64;

    fn to_json(&self) -> u64 {
        self.duration_since(UNIX_EPOCH).unwrap_or_default().as_millis() as u64
    }

    fn from_json(millis: u64) -> Option<Self> {
        UNIX_EPOCH.checked_add(Duration::from_millis(millis))
    }
}

/// 32 hexadecimal digits.
impl JsonField for u128 {
    type Json = String;

    fn to_json(&self) -> String {
        format!("{self:032x}")
    }

    fn from_json(digits: String) -> Option<Self> {
        Self::from_str_radix(&digits, 16).ok()
    }
}

impl JsonField for ClusterId {
    type Json = String;

    fn to_json(&self) -> String {
        self.0.to_json()
    }

    fn from_json(digits: String) -> Option<Self> {
        u128::from_json(digits).map(Self)
    }
}
