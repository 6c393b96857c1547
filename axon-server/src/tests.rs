//! What unit tests share: keeping generated documents current.

use std::path::Path;

/// Checks that the file at `path` in the repository contains `text`. With `UPDATE` set, writes the file instead.
#[track_caller]
pub(crate) fn assert_current(path: &str, text: &str) {
    let file = Path::new(env!("CARGO_MANIFEST_DIR")).join("..").join(path);
    if std::env::var_os("UPDATE").is_some() {
        std::fs::write(&file, text).expect("the repository is writable");
    }
    assert!(
        std::fs::read_to_string(file).is_ok_and(|found| found == text),
        "{path} is stale; regenerate it with: UPDATE=1 cargo test --workspace --lib the_reference_of"
    );
}
