//! Bounds the input that an error message quotes.

use std::borrow::Cow;

/// How many bytes of a long text stay, at each end.
const END_BYTES: usize = 150;

/// Returns `text`, without its middle if it is long.
#[must_use]
pub fn abridged(text: &str) -> Cow<'_, str> {
    if text.len() <= 3 * END_BYTES {
        return text.into();
    }

    let start = &text[..text.floor_char_boundary(END_BYTES)];
    let end = &text[text.ceil_char_boundary(text.len() - END_BYTES)..];
    format!("{start}...{end}").into()
}
