//! Reads the end of a log, and follows it as it grows, across rotations.
//!
//! A log consists of several files, which each rotation renames. The launcher is the only one that
//! rotates, and counts its rotations. So a [`LogCursor`] stays valid as long as its file exists.
//!
//! * A follower gets every line once and in order, or the number of dropped lines.
//! * A line is returned once it is complete. An overlong line is truncated.
//! * The size of a read is bounded, and so is how far a follower may fall behind.
//!
//! All functions read files, and may block.

use super::line::{LineFilter, ParsedLine};
use super::{FileEnd, OLD_FILES_MAX, file_length, read_at, read_end, strip_controls};
use axon_dashboard::files::rotated_path;
use axon_dashboard::wire::millis;
use parking_lot::RwLock;
use std::fmt;
use std::io;
use std::path::PathBuf;
use std::str::FromStr;
use std::time::SystemTime;

/// The longest line that is returned completely, in bytes.
const LINE_BYTES_MAX: usize = 8 << 10;

/// Bytes in one read.
const READ_BYTES: u64 = 256 << 10;

/// How much of the end is searched for the last lines.
const END_BYTES: u64 = 4 << 20;

/// How far a follower may be behind before lines are dropped.
const BEHIND_BYTES_MAX: u64 = 1 << 20;

/// How far a follower is behind after lines were dropped.
const CAUGHT_UP_BYTES: u64 = 64 << 10;

/// The log of a node, for its rotation and its readers.
#[derive(Debug)]
pub struct NodeLog {
    pub path: PathBuf,
    /// The generation of the current file, which increases with each rotation. It starts at the
    /// current time, so that the positions of an earlier launcher are invalid.
    ///
    /// Readers hold the lock, so that no rotation renames the files under them.
    generation: RwLock<u64>,
}

/// A position in a log, as text `generation-offset`.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct LogCursor {
    generation: u64,
    offset: u64,
}

impl LogCursor {
    /// Returns the start of the next newer file.
    fn next_file(self) -> Self {
        Self { generation: self.generation + 1, offset: 0 }
    }
}

impl fmt::Display for LogCursor {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}-{}", self.generation, self.offset)
    }
}

impl FromStr for LogCursor {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        let parsed = text.split_once('-').and_then(|(generation, offset)| {
            Some(Self { generation: generation.parse().ok()?, offset: offset.parse().ok()? })
        });
        parsed.ok_or_else(|| format!("invalid log position {text:?}"))
    }
}

/// The last lines of a log.
#[derive(Debug)]
pub struct LastLines {
    pub lines: Vec<ParsedLine>,
    /// The position after the last complete line of the log.
    pub end: LogCursor,
}

/// The result of a read.
#[derive(Debug, Default, PartialEq, Eq)]
pub struct LineBatch {
    /// The lines that the filter accepts.
    pub lines: Vec<ParsedLine>,
    /// How many lines were dropped before them.
    pub dropped: u64,
    /// Whether an unknown number of lines was dropped.
    pub lost: bool,
}

impl NodeLog {
    /// Names the log at `path`, which need not exist yet.
    pub fn new(path: PathBuf) -> Self {
        Self { path, generation: RwLock::new(millis(SystemTime::now())) }
    }

    /// Rotates the log if it has grown beyond `bytes_max`.
    pub fn rotate(&self, bytes_max: u64) -> io::Result<()> {
        let mut generation = self.generation.write();
        if super::rotate(&self.path, bytes_max)? {
            *generation += 1;
        }
        Ok(())
    }

    /// Returns up to `count` of the last lines that `filter` accepts.
    pub fn last(&self, count: usize, filter: &mut LineFilter) -> io::Result<LastLines> {
        let generation = self.generation.read();
        let current = read_end(&self.path, END_BYTES)?;
        let complete = &current.bytes[..complete_length(&current.bytes).unwrap_or(0)];
        let end =
            LogCursor { generation: *generation, offset: current.start + complete.len() as u64 };

        // If the current file is short, the search begins in the previous one.
        let mut searched = if current.start == 0 {
            read_end(&rotated_path(&self.path, 1), END_BYTES - current.bytes.len() as u64)?
        } else {
            FileEnd { start: current.start, bytes: Vec::new() }
        };
        drop(generation);
        searched.bytes.extend(complete);

        // Unless the read began at the start of a file, its first line may be incomplete.
        let skipped = if searched.start > 0 { first_line_length(&searched.bytes) } else { 0 };
        let lines = split(&searched.bytes[skipped..]).map(parse);
        let mut lines: Vec<ParsedLine> = lines.filter(|line| filter.accepts(line)).collect();

        lines.drain(..lines.len().saturating_sub(count));
        Ok(LastLines { lines, end })
    }

    /// Reads up to `count` lines that `filter` accepts, and moves `at` past them.
    pub fn read(
        &self,
        at: &mut LogCursor,
        count: usize,
        filter: &mut LineFilter,
    ) -> io::Result<LineBatch> {
        let generation = self.generation.read();
        let current = *generation;

        // If the file of the position is gone, the follower continues at the end of the log.
        let age = current.checked_sub(at.generation);
        if age.is_none_or(|age| age > u64::from(OLD_FILES_MAX)) {
            *at = LogCursor { generation: current, offset: file_length(&self.path) };
            return Ok(LineBatch { lost: true, ..LineBatch::default() });
        }

        let mut batch = LineBatch { dropped: self.catch_up(at, current)?, ..LineBatch::default() };
        loop {
            let path = self.file(at.generation, current);
            let length = file_length(&path);
            let is_rotated = at.generation < current;
            if at.offset > length && !is_rotated {
                // Another program has truncated the file.
                at.offset = 0;
            }

            // A rotated file no longer grows, so its last line is complete even without a newline.
            let bytes = read_at(&path, at.offset, READ_BYTES)?;
            let finishes_file = is_rotated && at.offset + bytes.len() as u64 >= length;
            let lines = if finishes_file { bytes.as_slice() } else { readable_lines(&bytes) };

            for raw in split(lines) {
                if batch.lines.len() == count {
                    return Ok(batch);
                }
                at.offset += raw.len() as u64;

                let line = parse(raw);
                if filter.accepts(&line) {
                    batch.lines.push(line);
                }
            }

            if !finishes_file {
                return Ok(batch);
            }
            *at = at.next_file();
        }
    }

    /// Returns the path of the file of `generation`, while the log is at generation `current`.
    fn file(&self, generation: u64, current: u64) -> PathBuf {
        rotated_path(&self.path, (current - generation) as u32)
    }

    /// Moves `at` close to the end of the log if it is too far behind. Returns the number of lines
    /// that this drops.
    fn catch_up(&self, at: &mut LogCursor, current: u64) -> io::Result<u64> {
        let length = |generation| file_length(&self.file(generation, current));
        let total: u64 = (at.generation..=current).map(length).sum();
        if total.saturating_sub(at.offset) <= BEHIND_BYTES_MAX {
            return Ok(0);
        }

        // Skip the rotated files, and then all but the end of the current one.
        let mut dropped = 0;
        while at.generation < current {
            dropped += self.count_lines(*at, current, length(at.generation))?;
            *at = at.next_file();
        }
        let target = length(current).saturating_sub(CAUGHT_UP_BYTES).max(at.offset);
        dropped += self.count_lines(*at, current, target)?;

        // The target lies somewhere within a line, which is dropped too.
        if target > at.offset {
            let rest = read_at(&self.path, target, READ_BYTES)?;
            at.offset = target + first_line_length(&rest) as u64;
            dropped += 1;
        }
        Ok(dropped)
    }

    /// Counts the newlines between `from` and the offset `to` in the same file.
    fn count_lines(&self, from: LogCursor, current: u64, to: u64) -> io::Result<u64> {
        let path = self.file(from.generation, current);
        let mut offset = from.offset;
        let mut lines = 0;

        while offset < to {
            let bytes = read_at(&path, offset, READ_BYTES.min(to - offset))?;
            if bytes.is_empty() {
                break;
            }
            offset += bytes.len() as u64;
            lines += split(&bytes).filter(|line| line.ends_with(b"\n")).count() as u64;
        }
        Ok(lines)
    }
}

/// Returns the length of the first line, with its newline.
fn first_line_length(bytes: &[u8]) -> usize {
    bytes.iter().position(|byte| *byte == b'\n').map_or(bytes.len(), |at| at + 1)
}

/// Returns the length of the complete lines in `bytes`; `None` if there are none.
fn complete_length(bytes: &[u8]) -> Option<usize> {
    bytes.iter().rposition(|byte| *byte == b'\n').map(|at| at + 1)
}

/// Returns the complete lines of one read. A line that fills the whole read counts as complete,
/// because the follower would otherwise never get past it.
fn readable_lines(bytes: &[u8]) -> &[u8] {
    match complete_length(bytes) {
        Some(length) => &bytes[..length],
        None if bytes.len() as u64 == READ_BYTES => bytes,
        None => &[],
    }
}

/// Splits into lines, with their ends.
fn split(bytes: &[u8]) -> impl Iterator<Item = &[u8]> {
    bytes.split_inclusive(|byte| *byte == b'\n')
}

fn parse(raw: &[u8]) -> ParsedLine {
    let is_overlong = raw.len() > LINE_BYTES_MAX;
    let text = String::from_utf8_lossy(&raw[..raw.len().min(LINE_BYTES_MAX)]);
    let mut text = strip_controls(text.trim_end_matches('\n'));
    if is_overlong {
        text.push('…');
    }
    ParsedLine::parse(text)
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used, reason = "tests")]
    use super::*;
    use crate::data_dir::logs::line::Level;
    use crate::data_dir::logs::open;
    use std::fs::File;
    use std::io::Write;

    struct TempLog {
        _directory: tempfile::TempDir,
        log: NodeLog,
        writer: File,
    }

    fn test_log() -> TempLog {
        let directory = tempfile::tempdir().unwrap();
        let path = directory.path().join("node1.log");
        let writer = open(&path).unwrap();
        TempLog { _directory: directory, log: NodeLog::new(path), writer }
    }

    impl TempLog {
        fn write(&mut self, text: &str) {
            self.writer.write_all(text.as_bytes()).unwrap();
        }

        fn last(&self, count: usize) -> (Vec<String>, LogCursor) {
            let LastLines { lines, end } =
                self.log.last(count, &mut LineFilter::default()).unwrap();
            (lines.into_iter().map(|line| line.text).collect(), end)
        }

        fn next(&self, at: &mut LogCursor) -> Vec<String> {
            let batch = self.log.read(at, 200, &mut LineFilter::default()).unwrap();
            assert_eq!((batch.dropped, batch.lost), (0, false));
            batch.lines.into_iter().map(|line| line.text).collect()
        }
    }

    #[test]
    fn complete_lines_are_returned_once_across_rotations() {
        let mut site = test_log();
        site.write("one\ntwo\nthr");
        let (last, mut at) = site.last(2);
        assert_eq!(last, ["one", "two"]);
        assert!(site.next(&mut at).is_empty());
        site.write("ee\nfour\nfi");
        assert_eq!(site.next(&mut at), ["three", "four"]);

        site.write("ve\nsix\n");
        site.log.rotate(1).unwrap();
        site.write("seven\n");
        site.log.rotate(1).unwrap();
        site.write("eight\n");
        assert_eq!(site.next(&mut at), ["five", "six", "seven", "eight"]);

        // Nothing to rotate: nothing changes.
        site.log.rotate(1_000).unwrap();
        site.write("nine\n");
        let again: LogCursor = at.to_string().parse().unwrap();
        assert_eq!(site.next(&mut at), ["nine"]);
        assert_eq!(site.next(&mut { again }), ["nine"], "a position can be used again");
        assert_eq!(site.last(9).0, ["seven", "eight", "nine"], "of the previous file and this one");
    }

    #[test]
    fn the_last_lines_continue_in_the_previous_file() {
        let mut site = test_log();
        site.write("one\ntwo\n");
        site.log.rotate(1).unwrap();
        assert_eq!(site.last(1).0, ["two"]);
        site.write("three\n");
        let (last, mut at) = site.last(2);
        assert_eq!(last, ["two", "three"]);
        assert!(site.next(&mut at).is_empty());
        assert_eq!(site.last(0).0.len(), 0);
    }

    #[test]
    fn a_position_in_a_deleted_file_is_lost() {
        let mut site = test_log();
        site.write("zero\n");
        let (_, mut at) = site.last(1);
        for round in 0..=OLD_FILES_MAX {
            site.write(&format!("round {round}\n"));
            site.log.rotate(1).unwrap();
        }
        let batch = site.log.read(&mut at, 200, &mut LineFilter::default()).unwrap();
        assert!(batch.lost && batch.lines.is_empty());
        site.write("new\n");
        assert_eq!(site.next(&mut at), ["new"]);

        let mut foreign: LogCursor = "17-0".parse().unwrap();
        assert!(site.log.read(&mut foreign, 1, &mut LineFilter::default()).unwrap().lost);
        assert!("17".parse::<LogCursor>().is_err());
    }

    #[test]
    fn a_slow_follower_gets_the_number_of_dropped_lines() {
        let mut site = test_log();
        let (_, mut at) = site.last(0);
        let line = format!("{}\n", "x".repeat(99));
        let count = BEHIND_BYTES_MAX / 100 + 1_000;
        site.write(&line.repeat(count as usize / 2));
        site.log.rotate(1).unwrap();
        site.write(&line.repeat((count - count / 2) as usize));

        let mut got = 0;
        let mut dropped = 0;
        loop {
            let batch = site.log.read(&mut at, 200, &mut LineFilter::default()).unwrap();
            assert!(batch.lines.len() <= 200);
            assert!(batch.lines.iter().all(|line| line.text.len() == 99));
            if batch.lines.is_empty() {
                break;
            }
            got += batch.lines.len() as u64;
            dropped += batch.dropped;
        }

        assert_eq!(got + dropped, count);
        assert!((CAUGHT_UP_BYTES / 100 - 1..1_000).contains(&got), "{got}");
    }

    #[test]
    fn a_line_without_an_end_is_cut_and_a_truncated_file_is_read_again() {
        let mut site = test_log();
        let (_, mut at) = site.last(0);
        site.write(&"y".repeat(READ_BYTES as usize + 10));
        let got = site.next(&mut at);
        assert_eq!((got.len(), got[0].chars().count()), (1, LINE_BYTES_MAX + 1));
        site.writer.set_len(0).unwrap();
        site.write("anew\n");
        assert_eq!(site.next(&mut at), ["anew"]);
    }

    #[test]
    fn only_accepted_lines_count() {
        let mut site = test_log();
        for number in 0..100 {
            let level = if number % 10 == 0 { "WARN" } else { "INFO" };
            site.write(&format!("2026-01-01T00:00:00Z {level} line {number}\n"));
        }

        let filter = || LineFilter::new(Some(Level::Warn), Some("LINE"));
        let last = site.log.last(2, &mut filter()).unwrap().lines;
        assert_eq!(last[0].text, "2026-01-01T00:00:00Z WARN line 80");

        let mut at: LogCursor = site.last(0).1;
        at.offset = 0;
        let batch = site.log.read(&mut at, 4, &mut filter()).unwrap();
        assert_eq!(batch.lines.len(), 4);
        let rest = site.log.read(&mut at, 200, &mut filter()).unwrap();
        assert_eq!(rest.lines.len(), 6, "nothing twice, nothing left out");
    }
}
