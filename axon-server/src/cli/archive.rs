//! What `axon-server` and `axon` share about the archive: its flags, the progress of a restore, and
//! remedies for errors.
//!
//! Each error is one line.

use crate::auth::read_private;
use axon_core::archive::{Archive, ArchiveError, Decryptor, Encryption, Key, Progress};
use indicatif::{ProgressBar, ProgressFinish, ProgressStyle};
use std::io::{self, BufReader, Read, Write};
use std::path::Path;

/// Reads the file of `--archive-key-file`.
pub fn key(file: &Path) -> Result<Key, String> {
    // `Key::new` checks the exact length.
    const BYTES_MIN: usize = 1;
    const BYTES_MAX: usize = 1024;

    let invalid = |reason: String| format!("--archive-key-file: {reason}");
    let text = read_private(file, BYTES_MIN, BYTES_MAX).map_err(invalid)?;
    Key::new(text).map_err(|error| invalid(format!("{} {}", file.display(), error.reason)))
}

/// Returns the archive of `--archive`, `--archive-key-file` and `--archive-plaintext`.
pub fn open(url: &str, key_file: Option<&Path>, plaintext: bool) -> Result<Archive, String> {
    let encryption = match (key_file, plaintext) {
        (Some(file), false) => key(file)?.into(),
        (None, true) => Encryption::Plaintext,
        (Some(_), true) => {
            return Err("--archive-plaintext conflicts with --archive-key-file".into());
        }
        (None, false) => {
            return Err("the archive needs --archive-key-file FILE, or --archive-plaintext for no encryption".into());
        }
    };
    Archive::open(url, encryption).map_err(|error| format!("--archive: {}", error.reason))
}

/// Reads a backup file, which is encrypted if there is a `key`.
pub fn decrypted(file: Box<dyn Read + Send>, key: Option<Key>) -> Box<dyn Read> {
    match key {
        Some(key) => Box::new(Decryptor::new(key, BufReader::new(file))),
        None => Box::new(BufReader::new(file)),
    }
}

/// Returns a callback that shows the progress of a restore. The bar is hidden without a terminal,
/// and cleared when the callback is dropped.
pub fn progress_bar() -> impl Fn(Progress) + Sync {
    const STEPS: u64 = 1_000;

    let style = ProgressStyle::with_template("{msg} {wide_bar} {percent}%, {eta} left");
    let bar = ProgressBar::new(STEPS).with_style(style.expect("the template is valid"));
    let bar = bar.with_finish(ProgressFinish::AndClear);

    move |progress| {
        let (stage, fraction) = match progress {
            Progress::BaseBackup(fraction) => ("loading the base backup", fraction),
            Progress::Log(fraction) => ("replaying the log", fraction),
            Progress::SkippedBaseBackup(damage) => {
                let _ = bar.suspend(|| {
                    writeln!(io::stderr(), "warning: {damage}; using another base backup")
                });
                return;
            }
            _ => return,
        };

        if bar.message() != stage {
            bar.set_message(stage);
            bar.reset();
        }
        bar.set_position((fraction * STEPS as f64) as u64);
    }
}

/// Describes why a restore has failed, with the flag that helps.
pub fn explain(error: &ArchiveError) -> String {
    match error {
        ArchiveError::SeveralClusters(_) => format!("{error}; choose one with --from-cluster ID"),
        ArchiveError::UsersChanged(_) => format!(
            "{error}; pass --users latest to keep these changes, or --users then to revert them"
        ),
        ArchiveError::Forked(_) => format!(
            "{error}; restore an earlier point, or pass --ignore-fork if that is the copy you want"
        ),
        _ => error.to_string(),
    }
}
