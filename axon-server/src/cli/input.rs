//! Sizes, lists and paths, as all of Axon's programs read them, and their errors of usage.

use bytesize::ByteSize;
use clap::error::{ContextKind, ContextValue, ErrorKind};
use std::ffi::OsStr;
use std::path::{Path, PathBuf};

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
/// directory named `~`, `"` or `$HOME`.
pub fn parse_path(text: impl AsRef<OsStr>) -> Result<PathBuf, String> {
    let text = text.as_ref();
    let cause = match text.as_encoded_bytes() {
        [] => return Err("the path is empty".into()),
        [b'~', ..] => "begins with ~, which only a shell expands: write the full path",
        [b'"' | b'\'', ..] => "begins with a quote, which only a shell removes: leave it out",
        [b' ' | b'\t', ..] | [.., b' ' | b'\t' | b'\r' | b'\n'] => {
            "begins or ends with a space or a line break: remove it"
        }
        _ => return check_folders(Path::new(text)).map(|()| text.into()),
    };
    Err(format!("the path {cause}, or write ./NAME/ for a directory that really has that name"))
}

/// Refuses a variable in `path`, unless the path is absolute and that part of it exists.
fn check_folders(path: &Path) -> Result<(), String> {
    let is_certain = |part: &Path| part.is_absolute() && part.exists();
    for part in path.ancestors().take_while(|part| !is_certain(part)) {
        let name = part.file_name().unwrap_or_default().to_string_lossy();
        check_expanded(&name).map_err(|reason| {
            format!(
                "the path {reason}. For a folder that really has that name, write its full path"
            )
        })?;
    }
    Ok(())
}

/// Refuses text with a variable of a shell, Kubernetes, systemd or a template.
///
/// # Errors
/// The reason, to follow the name of the setting.
pub fn check_expanded(text: &str) -> Result<(), &'static str> {
    let is_variable = |pair: &[u8; 2]| matches!(pair, [b'$', b'A'..=b'Z' | b'a'..=b'z' | b'_' | b'{' | b'('] | b"{{");
    // `%i` is systemd's, but `%C3` is percent-encoding.
    let is_specifier = text.split('%').skip(1).any(|rest| match rest.as_bytes() {
        [high, low, ..] if high.is_ascii_hexdigit() && low.is_ascii_hexdigit() => false,
        other => other.first().is_some_and(u8::is_ascii_alphabetic),
    });

    if is_specifier || text.as_bytes().array_windows().any(is_variable) {
        return Err("has a variable, which Axon does not expand: write its value instead");
    }
    Ok(())
}

/// Reports whether `path` is a pipe or names a file descriptor. It can be read only once, and means
/// something else to another process.
#[must_use]
pub fn is_stream(path: &Path) -> bool {
    let is_descriptor = ["/dev/stdin", "/dev/fd", "/proc"].iter().any(|it| path.starts_with(it));
    is_descriptor || path.metadata().is_ok_and(|found| !found.is_file())
}

/// Returns the path that is meant by `path` in the settings file `file`: a relative one is beside
/// that file, wherever the program is started.
pub(super) fn beside(file: &Path, path: &Path) -> Result<PathBuf, String> {
    if path.is_absolute() {
        return Ok(path.into());
    }
    if is_stream(file) {
        return Err("settings from a pipe need absolute paths".into());
    }
    let meant = std::path::absolute(file).map_err(|error| error.to_string())?.with_file_name(path);

    // Axon 0.3 looked in the working directory, so the data may be there.
    if let Ok(former) = path.canonicalize()
        && meant.canonicalize().ok().as_ref() != Some(&former)
    {
        return Err(format!(
            "a relative path is beside this file, at {}, but the working directory has {}: write \
             the absolute path that you mean",
            meant.display(),
            former.display()
        ));
    }
    Ok(meant)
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
        for text in ["~/data", "~", "\"/data\"", "'/data'", "/data\r", " /data", "", "/axon-%i"] {
            assert!(parse_path(text).is_err(), "{text:?}");
        }
        for text in ["./~/data", "/it's/a b~", "-", "/a$/100%", "/%C3"] {
            assert_eq!(parse_path(text), Ok(text.into()));
        }
    }

    #[test]
    fn a_folder_that_is_named_like_a_variable_is_found_by_its_full_path() {
        let root = tempfile::tempdir().expect("a directory");
        let folder = root.path().join("$(POD_NAME)");
        assert!(parse_path(folder.join("data")).is_err());

        std::fs::create_dir(&folder).expect("it is new");
        assert!(parse_path(folder.join("data")).is_ok());
        assert!(parse_path(folder.join("$DATA")).is_err());
    }
}
