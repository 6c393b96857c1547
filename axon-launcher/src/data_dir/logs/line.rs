//! Parses the time and the level of log lines. Pure.
//!
//! Nodes write `2026-01-02T03:04:05.678901Z  INFO text`, or JSON objects with `timestamp` and
//! `level`. Other lines, such as those of a panic, belong to the line before them.

use serde::{Deserialize, Serialize};

/// The level of a log line.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum Level {
    Trace,
    Debug,
    Info,
    Warn,
    Error,
}

/// A parsed log line.
#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
pub struct ParsedLine {
    /// The timestamp of the line, if any, in milliseconds since 1970.
    pub time: Option<u64>,
    pub level: Option<Level>,
    /// The line, without colors.
    pub text: String,
}

impl ParsedLine {
    pub fn parse(text: String) -> Self {
        let header = if text.starts_with('{') { parse_json(&text) } else { parse_text(&text) };
        let LineHeader { time, level } = header.unwrap_or_default();
        Self { time, level, text }
    }
}

/// The time and the level of a line, as far as it has them.
#[derive(Default)]
struct LineHeader {
    time: Option<u64>,
    level: Option<Level>,
}

/// Selects lines.
#[derive(Debug, Clone, Default)]
pub struct LineFilter {
    /// Of this level or a higher one.
    pub level: Option<Level>,
    /// Containing this text, which is [`searchable`].
    text: Option<String>,
    /// Written at or after this time, in milliseconds since 1970.
    pub since: Option<u64>,
    /// Written at or before this time.
    pub until: Option<u64>,
    /// Whether the last line with a level or a time was in range. Lines without them inherit this.
    was_in_range: Option<bool>,
}

impl LineFilter {
    /// Selects lines of a level or a higher one, with a text.
    pub fn new(level: Option<Level>, text: Option<&str>) -> Self {
        Self { level, text: text.map(searchable), ..Self::default() }
    }

    /// Returns whether the filter selects a line. Must be called for all lines, in order.
    pub fn accepts(&mut self, line: &ParsedLine) -> bool {
        let is_continuation = line.level.is_none() && line.time.is_none();
        let is_in_range = if is_continuation {
            self.was_in_range.unwrap_or(true)
        } else {
            self.is_in_range(line)
        };
        self.was_in_range = Some(is_in_range);

        is_in_range && self.text.as_ref().is_none_or(|text| searchable(&line.text).contains(text))
    }

    /// Returns whether the level and the time of `line` are selected, as far as it has them.
    fn is_in_range(&self, line: &ParsedLine) -> bool {
        let period = self.since.unwrap_or(0)..=self.until.unwrap_or(u64::MAX);
        let level_min = self.level.unwrap_or(Level::Trace);
        let is_severe_enough = line.level.is_none_or(|level| level >= level_min);
        is_severe_enough && line.time.is_none_or(|time| period.contains(&time))
    }
}

/// Returns `text` in lower case, and without the punctuation in which the two formats and the
/// dashboard's view of them differ: `event="x"`, `"event":"x"` and `event=x` become the same.
fn searchable(text: &str) -> String {
    let unquoted = text.to_lowercase().replace('"', "");
    let words = unquoted.split([' ', ':', '=', ',']).filter(|word| !word.is_empty());
    words.collect::<Vec<_>>().join(" ")
}

fn parse_text(text: &str) -> Option<LineHeader> {
    let mut words = text.split_ascii_whitespace();
    let time = millis(words.next()?)?;
    Some(LineHeader { time: Some(time), level: words.next().and_then(level) })
}

fn parse_json(text: &str) -> Option<LineHeader> {
    #[derive(Deserialize)]
    struct JsonLine {
        timestamp: Option<String>,
        level: Option<String>,
    }

    let object: JsonLine = serde_json::from_str(text).ok()?;
    Some(LineHeader {
        time: object.timestamp.as_deref().and_then(millis),
        level: object.level.as_deref().and_then(level),
    })
}

/// Returns a level by its name, ignoring case.
pub fn level(name: &str) -> Option<Level> {
    serde_json::from_value(name.to_ascii_lowercase().into()).ok()
}

/// Parses a time such as `2026-01-02T03:04:05.678901Z` to milliseconds since 1970.
fn millis(text: &str) -> Option<u64> {
    humantime::parse_rfc3339(text).ok().map(axon_dashboard::wire::millis)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn parsed(text: &str) -> (Option<u64>, Option<Level>) {
        let line = ParsedLine::parse(text.to_owned());
        (line.time, line.level)
    }

    #[test]
    fn both_formats_have_a_time_and_a_level() {
        let text = "2026-11-23T06:35:06.123456Z  WARN axon_server: slow";
        assert_eq!(parsed(text), (Some(1_795_415_706_123), Some(Level::Warn)));
        let object =
            r#"{"timestamp":"1970-01-01T00:00:01.5Z","level":"ERROR","fields":{"message":"x"}}"#;
        assert_eq!(parsed(object), (Some(1_500), Some(Level::Error)));
    }

    #[test]
    fn a_field_is_found_as_the_dashboard_shows_it() {
        let mut filter = LineFilter::new(None, Some("event=leader_elected"));
        for (line, is_found) in [
            (r#"INFO axon: elected event="leader_elected""#, true),
            (r#"{"fields":{"event":"leader_elected"}}"#, true),
            (r#"INFO axon: elected event="leader_lost""#, false),
        ] {
            assert_eq!(filter.accepts(&ParsedLine::parse(line.into())), is_found, "{line}");
        }
    }

    #[test]
    fn other_lines_have_neither() {
        for text in [
            "",
            "  at src/main.rs",
            "{",
            "{}",
            "[1]",
            "9999999-01-01T00:00:00Z x",
            "2026-13-01T00:00:00Z INFO",
            "2026-01-01T25:00:00Z INFO",
            "T:Z",
            "axon-server: no",
        ] {
            assert_eq!(parsed(text), (None, None), "{text}");
        }
    }

    #[test]
    fn lines_without_a_level_belong_to_the_line_before() {
        let mut filter = LineFilter::new(Some(Level::Warn), None);
        let lines = [
            "start",
            "2026-01-01T00:00:00Z INFO a",
            "  of a",
            "2026-01-01T00:00:00Z ERROR b",
            "  of b",
        ];
        let accepted: Vec<_> = lines
            .into_iter()
            .filter(|text| filter.accepts(&ParsedLine::parse((*text).to_owned())))
            .collect();
        assert_eq!(accepted, ["start", lines[3], "  of b"]);

        let mut filter = LineFilter::new(None, Some("OF"));
        assert_eq!(
            lines
                .into_iter()
                .filter(|text| filter.accepts(&ParsedLine::parse((*text).to_owned())))
                .count(),
            2
        );
    }
}
