//! Syntax checks for values that are JSON, YAML or TOML.

use crate::terminal;
use crate::values::escaped;
use serde::de::IgnoredAny;
use std::error::Error;

/// Returns the extension of `key` with its dot, or `.txt`. Editors choose their syntax by it.
pub fn file_suffix(key: &[u8]) -> String {
    let extension = key.rsplit(|byte| *byte == b'.').next().unwrap_or_default();
    let is_plausible = extension.len() <= 8 && extension.iter().all(u8::is_ascii_alphanumeric);
    if is_plausible { format!(".{}", escaped(extension)) } else { ".txt".into() }
}

/// Warns if `value` is not in the format that the extension of `key` names.
pub fn warn_if_invalid(key: &[u8], value: &[u8]) {
    let no_current_value = &[];
    if let Some(format) = ValueFormat::detect(&file_suffix(key), no_current_value)
        && let Err(error) = format.check(value)
    {
        terminal::say(format_args!("warning: the value is not valid {}: {error}", format.name()));
    }
}

/// A format whose syntax can be checked.
#[derive(Clone, Copy)]
pub enum ValueFormat {
    Json,
    Yaml,
    Toml,
}

impl ValueFormat {
    /// Detects the format from the key's `suffix`, or else from its `current` value.
    pub fn detect(suffix: &str, current: &[u8]) -> Option<Self> {
        // Almost any text is valid YAML, so only JSON can be recognized by its content.
        let opens_collection = matches!(current.trim_ascii_start().first(), Some(b'{' | b'['));

        match suffix.to_lowercase().as_str() {
            ".json" => Some(Self::Json),
            ".yaml" | ".yml" => Some(Self::Yaml),
            ".toml" => Some(Self::Toml),
            _ if opens_collection && Self::Json.check(current).is_ok() => Some(Self::Json),
            _ => None,
        }
    }

    pub const fn name(self) -> &'static str {
        match self {
            Self::Json => "JSON",
            Self::Yaml => "YAML",
            Self::Toml => "TOML",
        }
    }

    pub fn check(self, value: &[u8]) -> Result<(), Box<dyn Error>> {
        let text = std::str::from_utf8(value)?;
        match self {
            Self::Json => {
                serde_json::from_str::<IgnoredAny>(text)?;
            }
            Self::Yaml => {
                // Reading events never expands an alias, so nested aliases cannot exhaust memory.
                for event in saphyr_parser::Parser::new_from_str(text) {
                    event?;
                }
            }
            Self::Toml => {
                // The error itself would quote the line, which may have a secret.
                text.parse::<toml::Table>().map_err(|error| {
                    let offset = error.span().map_or(0, |span| span.start);
                    let line = value[..offset].split(|byte| *byte == b'\n').count();
                    format!("{} at line {line}", error.message())
                })?;
            }
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::ValueFormat::{Json, Toml, Yaml};

    #[test]
    fn deep_nesting_does_not_overflow_the_stack() {
        let brackets = "[".repeat(12_000) + &"]".repeat(12_000);

        assert!(Json.check(brackets.as_bytes()).is_ok());

        // The other parsers limit the depth.
        assert!(Yaml.check("- ".repeat(12_000).as_bytes()).is_err());
        assert!(Yaml.check(brackets.as_bytes()).is_err());
        assert!(Toml.check(format!("a = {brackets}").as_bytes()).is_err());
        assert!(Toml.check(format!("{}a = 1", "a.".repeat(12_000)).as_bytes()).is_err());
    }
}
