//! The content of a file that holds a secret, a token or a password.
//!
//! Such a file has one line. During a rotation, that of a secret or a token also has a line that
//! begins with `accept:`. Any other line is refused, because a title must never be a credential.
//!
//! Each reason for a refusal is meant to follow the name of the file.

/// Marks the other credential of a rotation.
const ACCEPT: &[u8] = b"accept:";

const COMMENT_MARKS: [&str; 3] = ["#", "//", ";"];
/// Zero-width spaces and marks of direction, which come along when text is copied from a page.
const INVISIBLE: [char; 7] =
    ['\u{200b}', '\u{200c}', '\u{200d}', '\u{200e}', '\u{200f}', '\u{2060}', '\u{feff}'];
const QUOTES: [(char, char); 4] = [('"', '"'), ('\'', '\''), ('“', '”'), ('‘', '’')];

/// The credentials in the file of a secret or a token.
#[derive(Clone, Copy, PartialEq, Eq)]
#[non_exhaustive]
pub struct SecretFile<'a> {
    /// The credential to use.
    pub current: &'a [u8],
    /// Another one to accept, during a rotation.
    pub accepted: Option<&'a [u8]>,
}

impl std::fmt::Debug for SecretFile<'_> {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("SecretFile").finish_non_exhaustive()
    }
}

impl<'a> SecretFile<'a> {
    /// Parses the content of a file. Line ends and blank lines do not matter.
    ///
    /// # Errors
    /// If it has anything besides a credential and one `accept:` line.
    pub fn parse(bytes: &'a [u8]) -> Result<Self, &'static str> {
        let (marked, unmarked): (Vec<_>, Vec<_>) =
            lines(bytes).partition(|line| line.starts_with(ACCEPT));
        let accepted = match marked[..] {
            [] => None,
            [line] => Some(line[ACCEPT.len()..].trim_ascii_start()),
            _ => return Err("has more than one `accept:` line"),
        };

        // `>>` appends to the last line of a file that lacks its final newline.
        for line in unmarked.iter().chain(&accepted) {
            if line.windows(ACCEPT.len()).any(|part| part == ACCEPT) {
                return Err("has `accept:` elsewhere than at the start of a line");
            }
            check_line(line)?;

            // Whoever has a retired credential could add the mark too. A single secret may begin
            // with one, because a cluster's keys may already be derived from it.
            if accepted.is_some() && matches!(line, [b'#' | b';', ..]) {
                return Err(
                    "has a credential that begins with # or ;, as if it were commented out",
                );
            }
        }

        match (&unmarked[..], accepted) {
            (_, Some([])) => Err("has nothing after `accept:`"),
            (&[current], _) => Ok(Self { current, accepted }),
            ([], None) => Err("is empty"),
            ([], Some(_)) => Err("has only an `accept:` line, and no credential to use"),
            _ => Err("has several lines: remove a title, or a line break inside the credential. \
                      For a rotation, see \"Rotating keys\" in the manual"),
        }
    }
}

/// Returns the only line of a file that is never rotated, such as that of a password.
///
/// # Errors
/// If `text` has anything else.
#[cfg(feature = "client")]
pub fn only_secret(text: &str) -> Result<&str, &'static str> {
    lines(text.as_bytes()).try_for_each(check_line)?;
    match lines(text.as_bytes()).count() {
        0 => Err("is empty"),
        1 => Ok(text.trim_ascii()),
        _ => Err("has several lines, but must have only one"),
    }
}

/// Iterates over the lines that are not blank.
fn lines(bytes: &[u8]) -> impl Iterator<Item = &[u8]> {
    let lines = bytes.split(|byte| *byte == b'\n');
    let lines = lines.map(|line| line.strip_suffix(b"\r").unwrap_or(line));
    lines.filter(|line| !line.trim_ascii().is_empty())
}

/// Rejects a line that has more than the secret that a person sees in it. A secret may also be
/// bytes that are no text, or a passphrase with spaces.
fn check_line(line: &[u8]) -> Result<(), &'static str> {
    if encoding_rs::Encoding::for_bom(line).is_some() {
        return Err("has a byte-order mark, but must be plain ASCII");
    }
    let Ok(line) = str::from_utf8(line) else { return Ok(()) };

    if line.trim() != line || line.contains(INVISIBLE) {
        return Err("has an invisible character, or a space at the start or the end of a line");
    }
    let is_marked = COMMENT_MARKS.iter().any(|mark| line.starts_with(mark));
    if (is_marked && line.contains(char::is_whitespace)) || line.contains(" # ") {
        return Err("has a comment, but must contain nothing except the secret");
    }
    if line.starts_with("AXON_") && line.contains('=') {
        return Err("has the name of a variable before the secret");
    }
    if QUOTES.iter().any(|(open, close)| line.starts_with(*open) && line.ends_with(*close)) {
        return Err("has quotes around the secret");
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    fn parse(text: &str) -> Result<SecretFile<'_>, &'static str> {
        SecretFile::parse(text.as_bytes())
    }

    #[test]
    fn line_ends_and_blank_lines_do_not_matter() {
        for text in ["a #b", "a #b\n", "a #b\r\n", "\na #b\n \n\n"] {
            assert_eq!(
                parse(text),
                Ok(SecretFile { current: b"a #b", accepted: None }),
                "{text:?}"
            );
        }
        for text in ["old\naccept: new", "accept:new\r\n\r\nold\r\n"] {
            assert_eq!(parse(text), Ok(SecretFile { current: b"old", accepted: Some(b"new") }));
        }
    }

    #[test]
    fn what_surrounds_a_secret_is_named() {
        for (text, cause) in [
            ("# do not edit\nhunter2", "comment"),
            ("86a3f7d0\n; old one", "comment"),
            ("#do-not-edit\nhunter2", "several lines"),
            ("Secret of production\nhunter2", "title"),
            ("hunter2 # production", "comment"),
            ("hunter2\naccept: hunter3 # old", "comment"),
            ("hunter2\n# accept: hunter3", "start of a line"),
            ("#hunter2\naccept: hunter3", "commented out"),
            ("AXON_SECRET=hunter2", "variable"),
            ("hunter2\u{200b}", "invisible"),
            ("hunter2 \n", "space"),
            ("\u{a0}hunter2", "space"),
            ("\"hunter2\"\r\n", "quotes"),
            ("“hunter2”", "quotes"),
            (" \n", "empty"),
        ] {
            assert!(parse(text).is_err_and(|error| error.contains(cause)), "{text:?}");
        }
    }

    proptest! {
        #![proptest_config(ProptestConfig { failure_persistence: None, ..ProptestConfig::default() })]

        #[test]
        fn any_two_lines_are_credentials_only_if_one_is_marked(
            one in "[a-zA-Z0-9+/=_.-]{1,40}",
            other in "[a-zA-Z0-9+/=_.-]{1,40}",
        ) {
            let [marked, unmarked, joined] =
                ["\naccept: ", "\n", "accept: "].map(|between| format!("{one}{between}{other}\n"));
            let both = SecretFile { current: one.as_bytes(), accepted: Some(other.as_bytes()) };
            prop_assert_eq!(parse(&marked), Ok(both));
            prop_assert!(parse(&unmarked).is_err() && parse(&joined).is_err());
        }
    }
}
