//! Counts the values of a JSON document without parsing it.
//!
//! A value of a few bytes takes a hundred times that once it is parsed. The counts let a node
//! charge a request for that memory before it is allocated.

use super::problem::{Code, Problem};

/// The most JSON values in a request, unless its route allows more. That is enough for a role with
/// the most permissions, and for the largest transaction.
pub(crate) const VALUES_MAX: usize = 30_000;

/// The punctuation of a JSON document. Every value but the outermost follows a bracket or a comma.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(crate) struct JsonShape {
    /// The number of objects and arrays.
    pub(crate) containers: usize,
    pub(crate) commas: usize,
}

impl JsonShape {
    /// Measures `text`, which is one document or has one on each line. Fails if it has more than
    /// `values_max` values.
    pub(crate) fn measure(text: &[u8], values_max: usize) -> Result<Self, Problem> {
        let mut shape = Self::default();
        let mut rest = text;

        while let [byte, tail @ ..] = rest {
            rest = tail;
            match byte {
                b'"' => rest = skip_string(rest),
                b'[' | b'{' => shape.containers += 1,
                b',' => shape.commas += 1,
                _ => {}
            }
        }

        if shape.containers + shape.commas > values_max {
            let error = format!("more than {values_max} JSON values in a request");
            let problem = Problem::new(Code::TooLarge, error);
            return Err(problem.detail("what", "json_values").detail("limit", values_max));
        }
        Ok(shape)
    }
}

/// Returns what follows the string that `rest` begins in.
///
/// A string also ends with its line. Otherwise a malformed line could hide the values of the next.
fn skip_string(mut rest: &[u8]) -> &[u8] {
    while let Some(at) = memchr::memchr3(b'"', b'\\', b'\n', rest) {
        match &rest[at..] {
            [b'\\', b'"' | b'\\', tail @ ..] | [b'\\', tail @ ..] => rest = tail,
            _ => return &rest[at + 1..],
        }
    }
    &[]
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used, reason = "tests")]
    use super::*;

    #[test]
    fn counts_only_the_punctuation_outside_strings() {
        for (text, containers, commas) in [
            (r#"{"a":[1,{}],"b":2}"#, 3, 2),
            (r#"["{[,",1]"#, 1, 1),
            (r#"["\"{[,",1]"#, 1, 1),
            (r#"["\\",{}]"#, 2, 1),
            (r#"["\n{\"#, 1, 0),
        ] {
            let shape = JsonShape::measure(text.as_bytes(), VALUES_MAX).unwrap();
            assert_eq!(shape, JsonShape { containers, commas }, "{text}");
        }
    }
}
