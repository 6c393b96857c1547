//! The lines of a file that holds a secret, a token or a password.

const COMMENT_MARKS: [&str; 3] = ["#", "//", ";"];
const QUOTES: [(char, char); 4] = [('"', '"'), ('\'', '\''), ('“', '”'), ('‘', '’')];

/// Returns the lines of `text` that are not blank. There is at least one.
///
/// # Errors
/// If there is none, or if a line is not the secret that a person sees in it. The reason is meant
/// to follow the name of the file.
pub fn secret_lines(text: &str) -> Result<Vec<&str>, &'static str> {
    let lines: Vec<&str> = text.lines().filter(|line| !line.trim().is_empty()).collect();
    if lines.is_empty() {
        return Err("is empty");
    }

    lines.iter().try_for_each(|line| check_line(line))?;
    Ok(lines)
}

/// Rejects a line that has more than a secret.
pub(crate) fn check_line(line: &str) -> Result<(), &'static str> {
    let is_marked = COMMENT_MARKS.iter().any(|mark| line.starts_with(mark));
    if is_marked && line.contains(char::is_whitespace) {
        return Err("has a comment, but must contain nothing except the secret");
    }
    if line.trim() != line {
        return Err("has a space at the start or the end of a line");
    }
    if QUOTES.iter().any(|(open, close)| line.starts_with(*open) && line.ends_with(*close)) {
        return Err("has quotes around the secret");
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn line_ends_and_blank_lines_do_not_matter() {
        for text in ["a #b", "a #b\n", "a #b\r\n", "\na #b\n \n\n"] {
            assert_eq!(secret_lines(text), Ok(vec!["a #b"]), "{text:?}");
        }
        assert_eq!(secret_lines("#a\"\n'b\n"), Ok(vec!["#a\"", "'b"]));
    }

    #[test]
    fn what_surrounds_a_secret_is_named() {
        for (text, cause) in [
            ("# do not edit\nhunter2", "comment"),
            ("hunter2\n; old one", "comment"),
            ("hunter2 \n", "space"),
            ("\u{a0}hunter2", "space"),
            ("\"hunter2\"\r\n", "quotes"),
            ("“hunter2”", "quotes"),
            (" \n", "empty"),
        ] {
            assert!(secret_lines(text).is_err_and(|error| error.contains(cause)), "{text:?}");
        }
    }
}
