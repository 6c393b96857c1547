//! The log file of a node, written by the node and rotated by the launcher.
//!
//! The node writes to the file itself, not to a pipe. So a launcher that is killed loses no line, cannot block a
//! node, and has the whole log when it adopts the node.
//!
//! The node keeps its file open, so rotation copies the file and truncates it. A line that is written between the two
//! is lost; that is possible within some milliseconds per 8 MiB.
//!
//! [`line`](mod@line) parses lines, [`follow`] reads across rotations.

pub mod follow;
pub mod line;

use axon_dashboard::files::{if_exists, rotated_path, shift_rotated};
use std::fs::{self, File, OpenOptions};
use std::io::{self, Read, Seek, SeekFrom};
use std::os::unix::fs::OpenOptionsExt;
use std::path::Path;

/// A log file that has grown beyond this is rotated.
pub const FILE_BYTES_MAX: u64 = 8 << 20;

/// The number of rotated files that are kept.
pub const OLD_FILES_MAX: u32 = 3;

/// How much of the end of a file [`tail`] reads.
const TAIL_BYTES_MAX: u64 = 32 << 10;

/// Opens a log for appending, as the output of a process.
pub fn open(path: &Path) -> io::Result<File> {
    OpenOptions::new().append(true).create(true).mode(0o600).open(path)
}

/// Rotates the log if it has grown beyond `bytes_max`; returns whether it has.
fn rotate(path: &Path, bytes_max: u64) -> io::Result<bool> {
    if path.metadata().map_or(0, |found| found.len()) <= bytes_max {
        return Ok(false);
    }
    shift_rotated(path, 1..OLD_FILES_MAX)?;
    fs::copy(path, rotated_path(path, 1))?;
    // The writers append, so they continue at the new end.
    OpenOptions::new().write(true).open(path)?.set_len(0)?;
    Ok(true)
}

/// Returns the last `lines` lines of a log, without colour codes; none when it cannot be read.
pub fn tail(path: &Path, lines: usize) -> Vec<String> {
    let end = part(path, |length| length.saturating_sub(TAIL_BYTES_MAX), TAIL_BYTES_MAX);
    let (_, bytes) = end.unwrap_or_default();
    let text = String::from_utf8_lossy(&bytes);
    let all: Vec<&str> = text.lines().collect();
    all[all.len().saturating_sub(lines)..].iter().map(|line| plain(line)).collect()
}

/// Reads up to `count` bytes of a file, and returns their offset, which `from` selects by the file's length. A
/// missing file is empty.
fn part(path: &Path, from: impl FnOnce(u64) -> u64, count: u64) -> io::Result<(u64, Vec<u8>)> {
    let mut bytes = Vec::new();
    let Some(mut file) = if_exists(File::open(path))? else { return Ok((0, bytes)) };
    let start = from(file.metadata()?.len());
    file.seek(SeekFrom::Start(start))?;
    file.take(count).read_to_end(&mut bytes)?;
    Ok((start, bytes))
}

/// Strips terminal escape sequences and other control characters.
fn plain(line: &str) -> String {
    let mut out = String::with_capacity(line.len());
    let mut rest = line.chars();
    while let Some(c) = rest.next() {
        match c {
            '\u{1b}' => {
                rest.by_ref().find(char::is_ascii_alphabetic);
            }
            '\t' => out.push(' '),
            c if c.is_control() => {}
            c => out.push(c),
        }
    }
    out
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used, reason = "tests")]
    use super::*;
    use std::io::Write;

    #[test]
    fn a_log_is_rotated_under_its_writer_and_has_three_old_files() {
        let directory = tempfile::tempdir().unwrap();
        let path = directory.path().join("node1.log");
        let mut writer = open(&path).unwrap();
        for round in 0..6 {
            writeln!(writer, "round {round}").unwrap();
            assert!(rotate(&path, 4).unwrap());
        }
        writer.write_all(b"new").unwrap();
        assert!(!rotate(&path, 4).unwrap());
        assert_eq!(fs::read_to_string(&path).unwrap(), "new");
        for (number, round) in [(1, 5), (2, 4), (3, 3)] {
            assert_eq!(
                fs::read_to_string(rotated_path(&path, number)).unwrap(),
                format!("round {round}\n")
            );
        }
        assert!(!rotated_path(&path, 4).exists());
    }

    #[test]
    fn the_tail_is_bounded_and_free_of_control_characters() {
        let directory = tempfile::tempdir().unwrap();
        let path = directory.path().join("node1.log");
        assert!(tail(&path, 5).is_empty());
        fs::write(&path, "one\n\u{1b}[31mtwo\u{1b}[0m\u{7}\nthree\n").unwrap();
        assert_eq!(tail(&path, 2), ["two", "three"]);
        fs::write(&path, "x".repeat(1 << 20)).unwrap();
        assert_eq!(tail(&path, 5)[0].len() as u64, TAIL_BYTES_MAX);
    }
}
