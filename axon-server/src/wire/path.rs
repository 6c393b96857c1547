//! Paths in messages.

use std::path::Path;

/// Returns `file` for a message, unless it is probably a secret that was given in place of its file.
#[must_use]
pub fn describe_path(file: &Path) -> String {
    const RANDOM_BYTES_MIN: usize = 24;

    let text = file.to_string_lossy();
    let is_random = |word: &str| {
        word.len() >= RANDOM_BYTES_MIN && word.contains(|letter: char| letter.is_ascii_digit())
    };
    let name = text.rsplit('/').next().unwrap_or_default();
    let is_bare = !name.contains(['.', '-']) && (is_random(name) || text.ends_with('='));

    if (is_bare || text.contains("-----")) && !file.exists() {
        return "the given path (not shown, because it looks like a secret)".into();
    }
    text.into()
}
