//! The log file of a node, written by the node and rotated by the launcher.
//!
//! The node writes directly to the file, not to a pipe. So a launcher that is killed loses no line
//! and cannot block a node, and the next launcher has the whole log when it adopts the node.
//!
//! The node keeps its file open, so rotation copies the file and then truncates it. A line that is
//! written in between is lost. That window is a few milliseconds for every 8 MiB.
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
    if file_length(path) <= bytes_max {
        return Ok(false);
    }

    shift_rotated(path, 1..OLD_FILES_MAX)?;
    fs::copy(path, rotated_path(path, 1))?;

    // The writers append, so they continue at the new end.
    OpenOptions::new().write(true).open(path)?.set_len(0)?;
    Ok(true)
}

/// Returns the last `count` lines of a log, without color codes; none if it cannot be read.
pub fn tail(path: &Path, count: usize) -> Vec<String> {
    let end = read_end(path, TAIL_BYTES_MAX).unwrap_or_default();
    let text = String::from_utf8_lossy(&end.bytes);

    let lines: Vec<&str> = text.lines().collect();
    let last = &lines[lines.len().saturating_sub(count)..];
    last.iter().map(|line| strip_controls(line)).collect()
}

/// Returns the length of a file; 0 if it is missing or cannot be accessed.
fn file_length(path: &Path) -> u64 {
    path.metadata().map_or(0, |metadata| metadata.len())
}

/// The last bytes of a file.
#[derive(Default)]
struct FileEnd {
    /// The offset of `bytes` in the file.
    start: u64,
    bytes: Vec<u8>,
}

/// Reads up to `count` bytes at the end of a file. A missing file is empty.
fn read_end(path: &Path, count: u64) -> io::Result<FileEnd> {
    let Some(file) = if_exists(File::open(path))? else { return Ok(FileEnd::default()) };
    let start = file.metadata()?.len().saturating_sub(count);
    Ok(FileEnd { start, bytes: read_range(file, start, count)? })
}

/// Reads up to `count` bytes of a file from the offset `start`. A missing file is empty.
fn read_at(path: &Path, start: u64, count: u64) -> io::Result<Vec<u8>> {
    match if_exists(File::open(path))? {
        Some(file) => read_range(file, start, count),
        None => Ok(Vec::new()),
    }
}

fn read_range(mut file: File, start: u64, count: u64) -> io::Result<Vec<u8>> {
    let mut bytes = Vec::new();
    file.seek(SeekFrom::Start(start))?;
    file.take(count).read_to_end(&mut bytes)?;
    Ok(bytes)
}

/// Strips terminal escape sequences and other control characters.
fn strip_controls(line: &str) -> String {
    let mut out = String::with_capacity(line.len());
    let mut rest = line.chars();
    while let Some(c) = rest.next() {
        match c {
            // An escape sequence, such as `ESC[31m`, ends with a letter.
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
