//! Parses keys and ranges of keys in requests.
//!
//! A key in a path is percent-decoded once and never normalized: `a%2Fb` and `a/b` name the same
//! key, `%252F` is the three characters `%2F`, and `..` or `//` are part of the key. A `+` is a
//! plus sign. Decoding never panics.

pub use axon_core::wire::range::range;

use crate::wire::problem::Problem;
use percent_encoding::percent_decode;
use std::borrow::Cow;

/// Decodes the key in `path`, the part of the request path after `/kv/`, into bytes.
///
/// # Errors
/// 400 if it is empty or has an invalid percent-encoding.
pub fn bytes(path: &str) -> Result<Cow<'_, [u8]>, Problem> {
    if path.is_empty() {
        return Err(Problem::bad_request("the key is empty"));
    }
    decode(path.as_bytes()).map_err(|at| {
        Problem::bad_request(format!(
            "the key has an invalid percent-encoding at byte {at}: '%' needs two hexadecimal digits; write \
             %25 for '%'"
        ))
    })
}

/// Decodes percent-encoding. The error is the position of an invalid `%`.
pub(crate) fn decode(encoded: &[u8]) -> Result<Cow<'_, [u8]>, usize> {
    // `percent_decode` would pass an invalid escape through.
    let is_valid = |at: usize| {
        let digits = encoded.get(at + 1..at + 3);
        digits.is_some_and(|digits| digits.iter().all(u8::is_ascii_hexdigit))
    };

    let mut signs = (0..encoded.len()).filter(|at| encoded[*at] == b'%');
    match signs.find(|at| !is_valid(*at)) {
        Some(at) => Err(at),
        None => Ok(percent_decode(encoded).into()),
    }
}

/// Decodes the key in `path` as text, for the JSON routes under `/kv`.
///
/// # Errors
/// Those of [`bytes()`], and 400 if it is not text: these routes could not return such a key.
pub fn text(path: &str) -> Result<Cow<'_, str>, Problem> {
    match bytes(path)? {
        // Without a percent sign the path is unchanged.
        Cow::Borrowed(_) => Ok(Cow::Borrowed(path)),
        Cow::Owned(key) => String::from_utf8(key).map(Cow::Owned).map_err(|_| {
            Problem::bad_request("the key is not UTF-8 text; use /v1/kv/{key} for binary keys")
        }),
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used, reason = "tests")]
    use super::*;
    use axon_core::KeyRange;
    use bytes::Bytes;
    use proptest::prelude::*;

    #[test]
    fn decodes_once_and_does_not_normalize() {
        let cases = [
            ("a", "a"),
            ("a/b", "a/b"),
            ("a%2Fb", "a/b"),
            ("a%2fb", "a/b"),
            ("%252F", "%2F"),
            ("../etc//passwd/.", "../etc//passwd/."),
            ("/", "/"),
            ("a+b%20c", "a+b c"),
            ("%F0%9F%A6%80", "\u{1f980}"),
            ("\u{1f980}", "\u{1f980}"),
            ("100%25", "100%"),
            ("%00", "\0"),
        ];
        for (path, key) in cases {
            assert_eq!(text(path).unwrap(), key, "{path}");
        }
    }

    #[test]
    fn reports_the_error_and_its_position() {
        for (path, error) in [
            ("", "empty"),
            ("ab%", "at byte 2:"),
            ("ab%4", "at byte 2:"),
            ("%zz", "at byte 0:"),
            ("%+1", "at byte 0:"),
            ("%\u{1f980}", "at byte 0:"),
            ("%FF", "not UTF-8"),
        ] {
            let problem = format!("{:?}", text(path).unwrap_err());
            assert!(problem.contains(error), "{path}: {problem}");
        }
        assert_eq!(bytes("%FF").unwrap().as_ref(), [0xff]);
    }

    #[test]
    fn a_range_is_a_prefix_or_has_bounds() {
        let text = |text: &'static str| Some(Bytes::from_static(text.as_bytes()));
        let all = KeyRange::all();
        for nothing in [None, text("")] {
            assert_eq!(range(nothing.clone(), nothing.clone(), nothing), Ok(all.clone()));
        }
        assert_eq!(range(text("a"), None, text("")), Ok(KeyRange::prefix("a")));

        let between = range(None, text("a"), text("c")).unwrap();
        assert!(between.contains(b"a") && between.contains(b"bz") && !between.contains(b"c"));
        assert!(range(None, text("b"), None).unwrap().contains(b"\xff"));
        assert!(range(None, None, text("b")).unwrap().contains(b"\0"));

        let both = ("prefix", "`prefix` cannot be combined with `start` and `end`");
        assert_eq!(range(text("a"), text("a"), None), Err(both));
        assert_eq!(range(text(""), None, text("a")), Err(both));

        let backwards = ("end", "`end` must be greater than `start`");
        for (start, end) in [("b", "a"), ("a", "a")] {
            assert_eq!(range(None, text(start), text(end)), Err(backwards));
        }
    }

    proptest! {
        #[test]
        fn any_path_is_decoded_or_rejected(path in any::<String>()) {
            let _ = text(&path);
        }

        #[test]
        fn every_key_survives_percent_encoding(key in prop::collection::vec(any::<u8>(), 1..64)) {
            use std::fmt::Write;
            let mut path = String::new();
            for byte in &key {
                write!(path, "%{byte:02x}").unwrap();
            }
            let decoded = bytes(&path).unwrap();
            prop_assert_eq!(decoded.as_ref(), &key[..]);
        }

        #[test]
        fn malformed_percent_encodings_never_panic(path in "[%0-9a-fA-FgG\u{e9}/]{0,40}") {
            let _ = text(&path);
        }
    }
}
