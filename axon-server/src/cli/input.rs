//! Sizes, lists and paths, as all of Axon's programs read them, and their errors of usage.

use bytesize::ByteSize;
use clap::error::{ContextKind, ContextValue, ErrorKind};
use std::ffi::OsStr;
use std::path::PathBuf;

/// Parses a number of bytes, with or without a unit.
pub fn parse_size(text: &str) -> Result<u64, &'static str> {
    // bytesize saturates on overflow, so a huge result is not what was written.
    match text.trim().parse() {
        Ok(ByteSize(bytes)) if i64::try_from(bytes).is_ok() => Ok(bytes),
        _ => Err("expected a size such as 4096, 64KiB, 8MiB or 1GiB"),
    }
}

/// Returns the items of a list, which are separated by commas, spaces or line breaks.
pub fn split_list(text: &str) -> impl Iterator<Item = &str> {
    text.split(|mark: char| mark == ',' || mark.is_whitespace()).filter(|item| !item.is_empty())
}

/// Parses a path. Refuses what only a shell would have understood, which would otherwise create a
/// directory named `~` or `"`.
pub fn parse_path(text: impl AsRef<OsStr>) -> Result<PathBuf, String> {
    let text = text.as_ref();
    let cause = match text.as_encoded_bytes() {
        [] => return Err("the path is empty".into()),
        [b'~', ..] => "begins with ~, which only a shell expands: write the full path",
        [b'"' | b'\'', ..] => "begins with a quote, which only a shell removes: leave it out",
        [b' ' | b'\t', ..] | [.., b' ' | b'\t' | b'\r' | b'\n'] => {
            "begins or ends with a space or a line break: remove it"
        }
        _ => return Ok(text.into()),
    };
    Err(format!("the path {cause}, or write ./NAME/ for a directory that really has that name"))
}

/// Removes an unexpected argument from `error`, unless it is the name of a flag. It may be a part of
/// a secret value that has spaces, or begins with a dash.
#[must_use]
pub fn without_values(mut error: clap::Error) -> clap::Error {
    const FLAG_BYTES_MAX: usize = 32;

    let is_flag = |argument: &str| {
        let name = argument.strip_prefix("--").or(argument.strip_prefix('-'));
        name.is_some_and(|name| {
            let is_word = name.chars().all(|letter| letter.is_ascii_alphabetic() || letter == '-');
            is_word && !name.starts_with('-') && name.len() <= FLAG_BYTES_MAX
        })
    };

    if error.kind() == ErrorKind::UnknownArgument
        && let Some(ContextValue::String(argument)) = error.get(ContextKind::InvalidArg)
        && !is_flag(argument)
    {
        let tip = "quote a value that has spaces, and put -- before one that begins with a dash";
        error.insert(ContextKind::InvalidArg, ContextValue::String("(not shown)".into()));
        error.insert(ContextKind::Suggested, ContextValue::StyledStrs(vec![tip.into()]));
    }
    error
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_list_may_have_spaces_and_line_breaks() {
        for text in ["a:1,b:2", "a:1, b:2,", " a:1 b:2", "a:1,\r\nb:2\n"] {
            assert_eq!(split_list(text).collect::<Vec<_>>(), ["a:1", "b:2"], "{text:?}");
        }
    }

    #[test]
    fn a_path_that_needs_a_shell_is_refused() {
        for text in ["~/data", "~", "\"/data\"", "'/data'", "/data\r", " /data", ""] {
            assert!(parse_path(text).is_err(), "{text:?}");
        }
        for text in ["./~/data", "/it's/a b~", "-"] {
            assert_eq!(parse_path(text), Ok(text.into()));
        }
    }
}
