//! Durations, and points in time.

use crate::types::ParseError;
use std::time::{Duration, SystemTime, UNIX_EPOCH};

const NO_DURATION: &str = "expected a duration such as 500ms, 30s, 1h30m or 7d";
const NO_TIME: &str = "expected a time such as 10m (ago) or 2030-01-31T14:05:00+01:00";

/// Parses a duration with units, such as `500ms`, `1h30m` or `7days`. Its milliseconds fit into a
/// `u64`.
///
/// # Errors
/// If `text` is anything else.
pub fn parse_duration(text: &str) -> Result<Duration, ParseError> {
    if text.split(|letter: char| !letter.is_alphabetic()).any(|unit| unit == "M") {
        return Err(ParseError::new("the unit M is ambiguous: write m for minutes, or months"));
    }

    match humantime::parse_duration(&text.trim().to_lowercase()) {
        Ok(duration) if u64::try_from(duration.as_millis()).is_ok() => Ok(duration),
        _ => Err(ParseError::new(NO_DURATION)),
    }
}

/// Parses `now`, a duration that ends `now`, or a time in RFC 3339.
///
/// # Errors
/// If `text` is anything else.
pub fn parse_time(text: &str, now: SystemTime) -> Result<SystemTime, ParseError> {
    let text = text.trim();
    if text == "now" {
        return Ok(now);
    }

    // A bare 0 is a duration, but a number alone is not a time.
    if text != "0"
        && let Ok(ago) = parse_duration(text.trim_end_matches("ago"))
    {
        return Ok(now.checked_sub(ago).unwrap_or(UNIX_EPOCH));
    }
    chrono::DateTime::parse_from_rfc3339(text).map(Into::into).map_err(|_| ParseError::new(NO_TIME))
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used, reason = "tests")]
    use super::*;
    use proptest::prelude::*;

    #[test]
    fn a_duration_is_read_as_other_tools_print_it() {
        for (text, minutes) in
            [("1h30m", 90), ("1H 30m ", 90), ("168h0m0s", 10_080), ("7days", 10_080), ("0", 0)]
        {
            assert_eq!(parse_duration(text), Ok(Duration::from_mins(minutes)), "{text}");
        }
        for text in ["", "5", "-5s", "5x", "s", "18446744073709551615s"] {
            assert_eq!(parse_duration(text), Err(ParseError::new(NO_DURATION)), "{text}");
        }
    }

    #[test]
    fn a_capital_m_is_neither_minutes_nor_months() {
        for text in ["5M", "1H30M", "5 M"] {
            assert!(parse_duration(text).unwrap_err().to_string().contains("ambiguous"), "{text}");
            assert_eq!(parse_time(text, UNIX_EPOCH), Err(ParseError::new(NO_TIME)));
        }
    }

    proptest! {
        #![proptest_config(ProptestConfig { failure_persistence: None, ..ProptestConfig::default() })]

        #[test]
        fn any_printed_duration_is_read_back(millis in 0_u64..1 << 40) {
            let duration = Duration::from_millis(millis);
            let printed = humantime::format_duration(duration).to_string();
            prop_assert_eq!(parse_duration(&printed), Ok(duration));
        }
    }
}
