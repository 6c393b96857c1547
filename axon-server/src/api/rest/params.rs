//! Parses the query of a request, strictly.
//!
//! Names and values are form-urlencoded, as client libraries write them: a `+` is a space, a plus
//! sign is `%2B`, and `%` with two digits is any byte, so that a parameter can hold any key. (In a
//! path, a `+` is a plus sign.)
//!
//! A parameter that is unknown, repeated or malformed is rejected, and the error names it. Ignoring
//! it could change the meaning of a request, for example delete more keys than intended.

use crate::wire::key;
use crate::wire::problem::Problem;
use axon_core::{LeaseId, Revision};
use bytes::Bytes;
use chrono::DateTime;
use std::borrow::Cow;
use std::time::{Duration, SystemTime, UNIX_EPOCH};

/// More than any route has.
const PARAMETERS_MAX: usize = 32;

/// The parameters of a query that the handler has not taken yet.
#[derive(Debug)]
pub struct Params<'a> {
    remaining: Vec<Param<'a>>,
}

/// A decoded parameter.
#[derive(Debug)]
struct Param<'a> {
    name: Cow<'a, [u8]>,
    value: Cow<'a, [u8]>,
}

impl<'a> Param<'a> {
    /// Decodes `name=value`. Without a `=`, the value is empty.
    fn parse(pair: &'a str) -> Result<Self, Problem> {
        let (name, value) = pair.split_once('=').unwrap_or((pair, ""));

        let name = decode(name).map_err(|at| {
            Problem::bad_request(format!(
                "a parameter name has an invalid percent-encoding at byte {at}"
            ))
        })?;
        let value = decode(value).map_err(|at| {
            invalid(&printable(&name), &format!("has an invalid percent-encoding at byte {at}"))
        })?;
        Ok(Self { name, value })
    }
}

impl<'a> Params<'a> {
    /// Decodes a query.
    pub fn parse(query: Option<&'a str>) -> Result<Self, Problem> {
        let mut remaining = Vec::new();
        for pair in query.unwrap_or_default().split('&').filter(|pair| !pair.is_empty()) {
            if remaining.len() == PARAMETERS_MAX {
                let problem = Problem::bad_request("the query has too many parameters");
                return Err(problem.detail("limit", PARAMETERS_MAX));
            }
            remaining.push(Param::parse(pair)?);
        }
        Ok(Self { remaining })
    }

    /// Takes the parameter `name` as bytes.
    pub fn bytes(&mut self, name: &str) -> Result<Option<Bytes>, Problem> {
        let Some(at) = self.position(name) else { return Ok(None) };
        let taken = self.remaining.swap_remove(at);

        if self.position(name).is_some() {
            return Err(invalid(name, "occurs more than once"));
        }
        Ok(Some(Bytes::from(taken.value.into_owned())))
    }

    fn position(&self, name: &str) -> Option<usize> {
        self.remaining.iter().position(|param| *param.name == *name.as_bytes())
    }

    /// Takes the parameter `name` as text; `None` if it is missing or empty.
    pub fn text(&mut self, name: &str) -> Result<Option<String>, Problem> {
        let Some(value) = self.bytes(name)?.filter(|value| !value.is_empty()) else {
            return Ok(None);
        };
        String::from_utf8(value.into()).map(Some).map_err(|_| invalid(name, "is not UTF-8 text"))
    }

    /// Takes the parameter `name` as a number, which must consist of decimal digits.
    pub fn number(&mut self, name: &str) -> Result<Option<u64>, Problem> {
        let Some(value) = self.bytes(name)? else { return Ok(None) };
        let number = parse_digits(&value);
        number.map(Some).ok_or_else(|| invalid(name, "must be a number from 0 to 2^64 - 1"))
    }

    /// Takes the parameter `name` as a revision.
    pub(crate) fn revision(&mut self, name: &str) -> Result<Option<Revision>, Problem> {
        Ok(self.number(name)?.map(Revision))
    }

    /// Takes the parameter `name` as the id of a lease.
    pub(crate) fn lease(&mut self, name: &str) -> Result<Option<LeaseId>, Problem> {
        self.parsed(name, str::parse, "a lease id in hexadecimal")
    }

    /// Takes the parameter `name` as a time: milliseconds since 1970, or RFC 3339.
    pub fn time(&mut self, name: &str) -> Result<Option<SystemTime>, Problem> {
        let parse = |text: &str| match parse_digits(text.as_bytes()) {
            // Such a small number is in seconds, by mistake. As milliseconds, it would select the
            // whole history.
            Some(1..100_000_000_000) => Err(()),
            Some(millis) => UNIX_EPOCH.checked_add(Duration::from_millis(millis)).ok_or(()),
            None => DateTime::parse_from_rfc3339(text).map(Into::into).map_err(drop),
        };

        let expected = "milliseconds since 1970, or a time such as 2030-01-31T14:05:00Z or \
                        2030-01-31T15:05:00%2B01:00";
        self.parsed(name, parse, expected)
    }

    /// Takes the parameter `name` and parses it; `expected` describes the valid values.
    pub(crate) fn parsed<T, E>(
        &mut self,
        name: &str,
        parse: impl FnOnce(&str) -> Result<T, E>,
        expected: &str,
    ) -> Result<Option<T>, Problem> {
        let Some(text) = self.bytes(name)? else { return Ok(None) };
        let parsed = std::str::from_utf8(&text).ok().and_then(|text| parse(text).ok());
        parsed.map(Some).ok_or_else(|| invalid(name, &format!("must be {expected}")))
    }

    /// Takes the parameter `name` as a number in `1..=max`.
    pub fn count(&mut self, name: &str, max: usize) -> Result<Option<usize>, Problem> {
        let Some(number) = self.number(name)? else { return Ok(None) };
        match usize::try_from(number) {
            Ok(number) if (1..=max).contains(&number) => Ok(Some(number)),
            _ => Err(invalid(name, &format!("must be a number from 1 to {max}"))),
        }
    }

    /// Takes the parameter `name` as `true` or `false`; false if it is missing.
    pub fn flag(&mut self, name: &str) -> Result<bool, Problem> {
        Ok(self.choice(name, &[("true", true), ("false", false)])?.unwrap_or(false))
    }

    /// Takes the parameter `name`, which must be one of `choices`.
    pub fn choice<T: Copy>(
        &mut self,
        name: &str,
        choices: &[(&str, T)],
    ) -> Result<Option<T>, Problem> {
        let Some(value) = self.bytes(name)? else { return Ok(None) };
        if let Some((_, choice)) = choices.iter().find(|(text, _)| *text.as_bytes() == *value) {
            return Ok(Some(*choice));
        }

        let texts: Vec<_> = choices.iter().map(|(text, _)| format!("`{text}`")).collect();
        Err(invalid(name, &format!("must be {}", texts.join(" or "))))
    }

    /// Rejects parameters that were not taken.
    pub fn finish(self) -> Result<(), Problem> {
        match self.remaining.first() {
            None => Ok(()),
            Some(Param { name, .. }) => {
                Err(invalid(&printable(name), "is not supported for this path and method"))
            }
        }
    }
}

/// Parses a number that consists of decimal digits: `parse` would accept a plus sign.
pub(crate) fn parse_digits(text: &[u8]) -> Option<u64> {
    if !text.iter().all(u8::is_ascii_digit) {
        return None;
    }
    std::str::from_utf8(text).ok()?.parse().ok()
}

/// Creates the error "the parameter `name` `reason`".
pub(crate) fn invalid(name: &str, reason: &str) -> Problem {
    Problem::bad_request(format!("the parameter `{name}` {reason}")).detail("parameter", name)
}

/// Decodes a name or a value. The error is the position of an invalid `%`.
fn decode(text: &str) -> Result<Cow<'_, [u8]>, usize> {
    if !text.contains('+') {
        return key::decode(text.as_bytes());
    }

    let spaced = text.replace('+', " ");
    key::decode(spaced.as_bytes()).map(|bytes| Cow::Owned(bytes.into_owned()))
}

/// Returns a short, printable form of a name that may be any bytes.
fn printable(name: &[u8]) -> String {
    const CHARACTERS_MAX: usize = 40;
    String::from_utf8_lossy(name).chars().take(CHARACTERS_MAX).collect()
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used, reason = "tests")]
    use super::*;
    use proptest::prelude::*;

    fn params(query: &str) -> Params<'_> {
        Params::parse(Some(query)).unwrap()
    }

    #[test]
    fn values_are_bytes_and_a_plus_is_a_space() {
        let cases = [
            ("k=", &b""[..]),
            ("k", b""),
            ("k=a%2Fb/c", b"a/b/c"),
            ("k=a+b%2B", b"a b+"),
            ("k=%00%FF", b"\0\xff"),
            ("k=a=b", b"a=b"),
            ("&&k=x&", b"x"),
            ("%6B=x", b"x"),
        ];
        for (query, value) in cases {
            let mut params = params(query);
            assert_eq!(params.bytes("k").unwrap().unwrap(), value, "{query}");
            params.finish().unwrap();
        }
        assert_eq!(Params::parse(None).unwrap().bytes("k").unwrap(), None);
    }

    #[test]
    fn rejects_unknown_repeated_and_malformed_parameters_by_name() {
        let number = |query| params(query).number("n").is_ok();
        assert!(number("n=0") && number("n=18446744073709551615"));
        for query in ["n=", "n=-1", "n=+1", "n=1.0", "n=1e3", "n=18446744073709551616", "n=%FF"] {
            assert!(!number(query), "{query}");
        }
        assert!(params("n=1&n=1").number("n").is_err());

        assert!(params("n=0").count("n", 10).is_err() && params("n=11").count("n", 10).is_err());
        assert_eq!(params("n=10").count("n", 10).unwrap(), Some(10));

        assert!(params("f=true").flag("f").unwrap() && !params("").flag("f").unwrap());
        for query in ["f", "f=", "f=1", "f=True", "f=yes"] {
            assert!(params(query).flag("f").is_err(), "{query}");
        }

        let unknown = params("x%FF=1").finish().unwrap_err();
        assert!(format!("{unknown:?}").contains("`x\u{fffd}`"), "{unknown:?}");
        assert!(Params::parse(Some("a=%")).is_err() && Params::parse(Some("%4=a")).is_err());
        assert!(Params::parse(Some(&"a=1&".repeat(33))).is_err());
    }

    proptest! {
        #[test]
        fn any_query_is_parsed_or_rejected(query in "[%0-9a-fA-FgG\u{e9}&=+]{0,40}") {
            if let Ok(mut params) = Params::parse(Some(&query)) {
                let _ = params.number("a").and_then(|_| params.finish());
            }
        }
    }
}
