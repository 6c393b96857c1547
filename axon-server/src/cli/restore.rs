//! What `axon-server` and `axon` share about a restore: the reader of a backup file, the progress
//! bar, and remedies for errors.
//!
//! Each error is one line.

use super::NodeError;
use crate::etcd_snapshot;
use axon_core::archive::{ArchiveError, Decryptor, Key, Progress};
use indicatif::{ProgressBar, ProgressFinish, ProgressStyle};
use std::fmt;
use std::io::{self, Read, Write};

/// Reads a backup file, which is encrypted if there is a `key`.
///
/// # Errors
/// If the file cannot be read, or is of another format that is known.
pub fn decrypted(mut file: Box<dyn Read + Send>, key: Option<Key>) -> io::Result<Box<dyn Read>> {
    const HEAD_BYTES: u64 = 512;

    let mut head = Vec::new();
    file.by_ref().take(HEAD_BYTES).read_to_end(&mut head)?;
    check_format(&head).map_err(io::Error::other)?;

    let file = io::BufReader::new(io::Cursor::new(head).chain(file));
    Ok(match key {
        Some(key) => Box::new(Decryptor::new(key, file)),
        None => Box::new(file),
    })
}

/// Names the format of a file that begins with `head`, if it is given in place of a backup or
/// an export.
pub fn check_format(head: &[u8]) -> Result<(), String> {
    use infer::archive::{is_bz2, is_gz, is_lz4, is_xz, is_zip, is_zst};

    if etcd_snapshot::is_snapshot_head(head) {
        return Err("this is a snapshot of etcd, which only `axon-server restore --from FILE` \
                    reads, and not from a pipe"
            .into());
    }

    let checks = [is_bz2, is_gz, is_lz4, is_xz, is_zip, is_zst];
    match infer::get(head).filter(|_| checks.iter().any(|is_format| is_format(head))) {
        Some(format) => Err(format!("it is compressed ({}): unpack it first", format.extension())),
        None => Ok(()),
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
        let warn = |text: fmt::Arguments<'_>| {
            let _ = bar.suspend(|| writeln!(io::stderr(), "warning: {text}"));
        };

        let (stage, fraction) = match progress {
            Progress::BaseBackup(fraction) => ("loading the base backup", fraction),
            Progress::Log(fraction) => ("replaying the log", fraction),
            Progress::SkippedBaseBackup(damage) => {
                return warn(format_args!("{damage}; using another base backup"));
            }
            Progress::Waiting(failure) => {
                return warn(format_args!("{failure}; retrying for up to 10 minutes"));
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

impl From<ArchiveError> for NodeError {
    fn from(error: ArchiveError) -> Self {
        match error {
            ArchiveError::Local(error) => error.into(),
            error => Self::new(explain(&error)),
        }
    }
}
