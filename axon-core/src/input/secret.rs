//! The lines of a file that holds a secret, a token or a password.

const COMMENT_MARKS: [&str; 3] = ["#", "//", ";"];
/// Zero-width spaces and marks of direction, which come along when text is copied from a page.
const INVISIBLE: [char; 7] =
    ['\u{200b}', '\u{200c}', '\u{200d}', '\u{200e}', '\u{200f}', '\u{2060}', '\u{feff}'];
const QUOTES: [(char, char); 4] = [('"', '"'), ('\'', '\''), ('“', '”'), ('‘', '’')];
/// What stands between or around the words of a title.
const SEPARATORS: &[u8] = b"-_.:=[]";
/// How often random text at least changes between digits, letters and symbols, or from lower to
/// upper case. Thirty-two random bytes in base64 change about twenty times, `prod-k8s-eu1` three.
const CHANGES_MIN: usize = 5;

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

    lines.iter().try_for_each(|line| check_line(line, lines.len()))?;
    Ok(lines)
}

/// Rejects a line that has more than a secret, in a file with that many `lines`.
pub(crate) fn check_line(line: &str, lines: usize) -> Result<(), &'static str> {
    if line.trim() != line || line.contains(INVISIBLE) {
        return Err("has an invisible character, or a space at the start or the end of a line");
    }

    // A line alone may be a passphrase. Beside another one, it is a title that anybody can guess.
    let has_space = line.contains(char::is_whitespace);
    let is_marked = COMMENT_MARKS.iter().any(|mark| line.starts_with(mark));
    let is_title = lines > 1 && (has_space || line.starts_with(['#', ';']));
    if is_title || (is_marked && has_space) || line.contains(" # ") {
        return Err("has a comment or a title, but must contain nothing except the secret");
    }
    if line.starts_with("AXON_") && line.contains('=') {
        return Err("has the name of a variable before the secret");
    }
    if QUOTES.iter().any(|(open, close)| line.starts_with(*open) && line.ends_with(*close)) {
        return Err("has quotes around the secret");
    }
    if lines > 1 && !looks_random(line) {
        return Err(
            "has several lines, and one that looks like a title rather than a random secret",
        );
    }
    Ok(())
}

/// Returns whether `line` is what a generator of secrets prints, rather than words.
fn looks_random(line: &str) -> bool {
    let kind = |byte: u8| (byte.is_ascii_digit(), byte.is_ascii_alphabetic());
    let is_change = |[first, second]: &&[u8; 2]| {
        let is_separated = SEPARATORS.contains(first) || SEPARATORS.contains(second);
        let begins_word = first.is_ascii_lowercase() && second.is_ascii_uppercase();
        !is_separated && (kind(*first) != kind(*second) || begins_word)
    };

    let is_hexadecimal = line.bytes().all(|byte| byte.is_ascii_hexdigit());
    is_hexadecimal || line.as_bytes().array_windows().filter(is_change).count() >= CHANGES_MIN
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn line_ends_and_blank_lines_do_not_matter() {
        for text in ["a #b", "a #b\n", "a #b\r\n", "\na #b\n \n\n"] {
            assert_eq!(secret_lines(text), Ok(vec!["a #b"]), "{text:?}");
        }
        assert_eq!(secret_lines("#a\""), Ok(vec!["#a\""]));
        assert_eq!(secret_lines("//a1b2c3\n'4d5e6f\n"), Ok(vec!["//a1b2c3", "'4d5e6f"]));
    }

    #[test]
    fn a_title_is_not_one_of_two_secrets() {
        for title in [
            "Production_API_Token:",
            "[production-cluster]",
            "prod-k8s-eu1-secret-v2",
            "Axon_K8s_Token_2026Q1:",
            "AxonProdClusterApiToken",
            "====================",
        ] {
            let text = format!("{title}\n86a3f7d0c1e95b24\n");
            assert!(secret_lines(&text).is_err_and(|error| error.contains("title")), "{title}");
        }

        for random in [
            "8613fdace0195724",
            "q3Zt+Vw0/9kLmXc2Rb7YhA==",
            "xk%qw#zt!vb&mrjhgfdp",
            "0b1d5e2c-7a94-4f63-8c1e-5d2a9b7f4c30",
        ] {
            let text = format!("{random}\n86a3f7d0c1e95b24\n");
            assert_eq!(secret_lines(&text), Ok(vec![random, "86a3f7d0c1e95b24"]));
        }
    }

    #[test]
    fn what_surrounds_a_secret_is_named() {
        for (text, cause) in [
            ("# do not edit\nhunter2", "comment"),
            ("86a3f7d0\n; old one", "comment"),
            ("#do-not-edit\nhunter2", "comment"),
            ("Secret of production\nhunter2", "title"),
            ("hunter2 # production", "comment"),
            ("AXON_SECRET=hunter2", "variable"),
            ("hunter2\u{200b}", "invisible"),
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
