//! The prefixes of roles and quotas, and permissions, as people type and read them.
//!
//! | text | keys |
//! |---|---|
//! | `shop/*` or `shop/` | a prefix |
//! | `*` | all keys |
//! | `=lock` | one key |
//! | `a..m` | a range without its end; either bound may be left out |
//!
//! A role or a quota with a mistyped prefix would silently apply to nothing. So a character that
//! may have been meant as syntax is refused, and is written `\xNN` instead.
//!
//! The dashboard has the same notation. `tests/cases/notation.json` keeps the two alike.

use crate::wire::access::Bounds;
use axon_core::KeyRange;
use axon_core::access::Permission;
use bytes::Bytes;

const NAMES: [&str; 5] = ["read", "write", "monitor", "operator", "admin"];
const QUOTES: [char; 6] = ['"', '\'', '“', '”', '‘', '’'];

/// Reports whether `character` cannot be seen, changes the direction of text, or could be mistaken
/// for an ordinary space.
#[must_use]
pub fn is_invisible(character: char) -> bool {
    let is_unusual_space = character.is_whitespace() && character != ' ';
    let has_no_width = matches!(
        character,
        '\u{ad}'
            | '\u{200b}'..='\u{200f}'
            | '\u{202a}'..='\u{202e}'
            | '\u{2060}'
            | '\u{2066}'..='\u{2069}'
            | '\u{feff}'
    );
    character.is_control() || is_unusual_space || has_no_width
}

/// Names the character at the start of `rest` if it must be escaped. `is_first` says whether it
/// begins its key.
fn special(rest: &str, is_first: bool) -> Option<&'static str> {
    Some(match rest.chars().next()? {
        '*' => "a *, but is not a pattern",
        ',' => "a comma, but is not a list",
        '.' if rest.starts_with("..") => "two dots, but is not a range",
        '\\' => "a backslash",
        // The dashboard shows some spaces as `␣`.
        ' ' | '␣' => "a space",
        '=' if is_first => "a = at its start",
        quote if is_first && QUOTES.contains(&quote) => "a quote at its start",
        other if is_invisible(other) => "an invisible character",
        _ => return None,
    })
}

/// Formats a key or a prefix, so that [`parse_key`] and [`parse_prefix`] read it back.
#[must_use]
pub fn format_key(key: &[u8]) -> String {
    let escaped =
        |bytes: &[u8]| bytes.iter().map(|byte| format!("\\x{byte:02x}")).collect::<Vec<_>>();

    let mut text = String::new();
    for chunk in key.utf8_chunks() {
        for (at, character) in chunk.valid().char_indices() {
            let rest = &chunk.valid()[at..];

            // Without an apostrophe, the text can go between the single quotes of a shell.
            if character == '\'' || special(rest, text.is_empty()).is_some() {
                text.extend(escaped(&rest.as_bytes()[..character.len_utf8()]));
            } else {
                text.push(character);
            }
        }
        text.extend(escaped(chunk.invalid()));
    }
    text
}

/// Parses a key, which is not empty.
///
/// # Errors
/// One line, which shows how to write what was typed literally.
pub fn parse_key(text: &str) -> Result<Bytes, String> {
    let mut key = Vec::new();
    let mut first_special = None;
    let mut rest = text;
    while let Some(character) = rest.chars().next() {
        if let Some(byte) = escape_at_start(rest) {
            key.push(byte);
            rest = &rest[r"\xNN".len()..];
            continue;
        }

        first_special = first_special.or_else(|| special(rest, key.is_empty()));
        let (taken, after) = rest.split_at(character.len_utf8());
        key.extend(taken.as_bytes());
        rest = after;
    }

    if let Some(what) = first_special {
        return Err(format!("\"{text}\" has {what}. If you mean that, write {}", format_key(&key)));
    }
    if key.is_empty() { Err("the key or the prefix is empty".into()) } else { Ok(key.into()) }
}

fn escape_at_start(text: &str) -> Option<u8> {
    let digits = text.strip_prefix("\\x")?.get(..2)?;
    u8::from_str_radix(digits, 16).ok().filter(|_| !digits.starts_with('+'))
}

/// Parses a prefix, which may end with `*`. Only `*` alone is the empty prefix.
///
/// # Errors
/// As [`parse_key`].
pub fn parse_prefix(text: &str) -> Result<Bytes, String> {
    match text.strip_suffix('*') {
        Some("") => Ok(Bytes::new()),
        prefix => parse_key(prefix.unwrap_or(text)),
    }
}

/// Formats permissions, so that [`parse_permissions`] reads them back.
#[must_use]
pub fn format_permissions(permissions: &[Permission]) -> String {
    let format = |permission: &Permission| match permission {
        Permission::Read(keys) => format!("read {}", format_keys(keys)),
        Permission::Write(keys) => format!("write {}", format_keys(keys)),
        Permission::Monitor => "monitor".into(),
        Permission::Operator => "operator".into(),
        Permission::Admin => "admin".into(),
    };
    permissions.iter().map(format).collect::<Vec<_>>().join(", ")
}

fn format_keys(keys: &KeyRange) -> String {
    let Bounds { key, prefix, start, end } = Bounds::of(keys);
    if let Some(key) = key {
        return format!("={}", format_key(&key));
    }

    let [prefix, start, end] =
        [prefix, start, end].map(|bytes| format_key(&bytes.unwrap_or_default()));
    if start.is_empty() && end.is_empty() {
        return format!("{prefix}*");
    }

    let text = match start.strip_suffix('.') {
        Some(start) => format!("{start}\\x2e..{end}"),
        None => format!("{start}..{end}"),
    };
    if leaves_its_folder(&start, &end) { text.replace('/', "\\x2f") } else { text }
}

/// Reports whether a range looks as if it stayed in a folder, as `app/a..m` does, but does not.
fn leaves_its_folder(start: &str, end: &str) -> bool {
    let [one, other] = [start, end].map(|key| key.trim_end_matches(|letter| letter != '/'));
    one != other && (one.starts_with(other) || other.starts_with(one))
}

/// Parses permissions that are separated by commas or line breaks.
///
/// `read` or `write` alone is for all keys, but only in a list without white space, such as
/// `read,monitor`. In `read, write shop/` it could be meant for `shop/`, and `read $PREFIX` must
/// not grant all keys if the variable is empty.
///
/// # Errors
/// One line about the first invalid permission.
pub fn parse_permissions(text: &str) -> Result<Vec<Permission>, String> {
    let needs_keys = text.contains(char::is_whitespace);

    let mut permissions = Vec::new();
    for item in text.split([',', '\n']) {
        let words: Vec<_> = item.split_ascii_whitespace().collect();
        let keys = match words[..] {
            [] => continue,
            [name, ..] if !NAMES.contains(&name) => {
                return Err(format!("\"{name}\" is not read, write, monitor, operator or admin"));
            }
            [name @ ("read" | "write")] if needs_keys => {
                return Err(format!(
                    "\"{name}\" names no keys: add a prefix, or write \"{name} *\" for all keys"
                ));
            }
            [_] => KeyRange::all(),
            ["read" | "write", keys] if !NAMES.contains(&keys) => parse_keys(keys)?,
            _ => {
                return Err(format!(
                    "\"{}\" is not one permission: separate permissions with commas, and write a \
                     space in a key as \\x20",
                    words.join(" ")
                ));
            }
        };

        permissions.push(match words[0] {
            "read" => Permission::Read(keys),
            "write" => Permission::Write(keys),
            "monitor" => Permission::Monitor,
            "operator" => Permission::Operator,
            _ => Permission::Admin,
        });
    }
    Ok(permissions)
}

fn parse_keys(text: &str) -> Result<KeyRange, String> {
    if text == "*" {
        return Ok(KeyRange::all());
    }
    if let Some(key) = text.strip_prefix('=') {
        return parse_key(key).map(KeyRange::key);
    }
    let Some((start, end)) = text.split_once("..").filter(|_| text != "..") else {
        return parse_prefix(text).map(KeyRange::prefix);
    };

    if leaves_its_folder(start, end) {
        return Err(format!(
            "\"{text}\" reaches outside its folder: write the folder at both ends, as in \
             app/a..app/m. If you mean it, write each / as \\x2f"
        ));
    }

    let bound = |text: &str| (!text.is_empty()).then(|| parse_key(text)).transpose();
    Bounds { start: bound(start)?, end: bound(end)?, ..Bounds::default() }.into_range()
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used, reason = "tests")]
    use super::*;
    use crate::wire::access::PermissionDocument;
    use proptest::prelude::*;
    use serde_json::{Value, json};

    #[test]
    fn the_shared_table_holds() {
        let table = include_str!("../../../tests/cases/notation.json");
        for case in serde_json::from_str::<Vec<Value>>(table).unwrap() {
            let typed = case["typed"].as_str().unwrap();
            let parsed = parse_permissions(typed);
            if let Some(part) = case["error"].as_str() {
                assert!(
                    parsed.as_ref().is_err_and(|error| error.contains(part)),
                    "{typed}: {parsed:?}"
                );
                continue;
            }

            let permissions = parsed.unwrap();
            let documents: Vec<_> = permissions.iter().map(PermissionDocument::new).collect();
            assert_eq!(json!(documents), case["means"], "{typed}");
            assert_eq!(format_permissions(&permissions), case["shown"].as_str().unwrap_or(typed));
        }
    }

    fn key() -> impl Strategy<Value = Vec<u8>> {
        let text = r#"(read|x64|[a.*,=\\ '"“␣é\n\x00\u{a0}\u{200b}/]){1,6}"#;
        prop_oneof![text.prop_map(String::into_bytes), prop::collection::vec(any::<u8>(), 1..6)]
    }

    proptest! {
        #![proptest_config(ProptestConfig { failure_persistence: None, cases: 2_000, ..ProptestConfig::default() })]

        #[test]
        fn what_is_printed_is_read_back(one in key(), other in key()) {
            prop_assert_eq!(&parse_key(&format_key(&one)).unwrap(), &one);
            prop_assert_eq!(&parse_prefix(&format_key(&one)).unwrap(), &one);

            let start = Some(Bytes::from(one.clone().min(other.clone())));
            let end = Some(Bytes::from([one.clone().max(other), vec![1]].concat()));
            let range = |start, end| Bounds { start, end, ..Bounds::default() }.into_range().unwrap();
            let permissions = [
                Permission::Read(KeyRange::prefix(&one)),
                Permission::Write(KeyRange::key(&one)),
                Permission::Read(range(start.clone(), end.clone())),
                Permission::Read(range(start, None)),
                Permission::Read(range(None, end)),
                Permission::Write(KeyRange::all()),
            ];
            prop_assert_eq!(parse_permissions(&format_permissions(&permissions)).unwrap(), permissions);
        }
    }
}
