//! Reads the end of a log, and follows it as it grows, across rotations.
//!
//! A log is several files that are renamed. A [`Position`] names a byte as long as its file exists: the launcher
//! counts the rotations, which only it does.
//!
//! * A follower gets every line once and in order, or the number of dropped lines.
//! * A line is returned once it is complete. An overlong line is truncated.
//! * The size of a read is bounded, and so is how far a follower may fall behind.
//!
//! All functions read files, and may block.

use super::line::{Line, LineFilter};
use super::{OLD_FILES_MAX, part, plain, rotated_path};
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

/// How far a follower may be behind, and how far it is after lines were dropped.
const BEHIND_BYTES_MAX: u64 = 1 << 20;
const CAUGHT_UP_BYTES: u64 = 64 << 10;

/// The log of a node, for its rotation and its readers.
#[derive(Debug)]
pub struct Log {
    pub path: PathBuf,
    /// Grows with each rotation. Starts with the time, so that positions of an earlier launcher are not valid.
    generation: RwLock<u64>,
}

/// A position in a log, as text `generation-offset`.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Position {
    generation: u64,
    offset: u64,
}

impl fmt::Display for Position {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}-{}", self.generation, self.offset)
    }
}

impl FromStr for Position {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        let parsed = text.split_once('-').and_then(|(generation, offset)| {
            Some(Self { generation: generation.parse().ok()?, offset: offset.parse().ok()? })
        });
        parsed.ok_or_else(|| format!("invalid log position {text:?}"))
    }
}

/// The result of a read.
#[derive(Debug, Default, PartialEq, Eq)]
pub struct Batch {
    /// The lines that the filter accepts.
    pub lines: Vec<Line>,
    /// How many lines were dropped before them.
    pub dropped: u64,
    /// Whether an unknown number of lines was dropped.
    pub lost: bool,
}

impl Log {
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

    /// Returns up to `count` of the last lines that `filter` accepts, and the position behind them.
    pub fn last(&self, count: usize, filter: &mut LineFilter) -> io::Result<(Vec<Line>, Position)> {
        let generation = self.generation.read();
        let from = |length: u64| length.saturating_sub(END_BYTES);
        let (start, bytes) = part(&self.path, from, END_BYTES)?;
        let whole = bytes.iter().rposition(|byte| *byte == b'\n').map_or(0, |at| at + 1);
        let end = Position { generation: *generation, offset: start + whole as u64 };

        let rest = END_BYTES - bytes.len() as u64;
        let (start, mut all) = match start {
            0 => part(&rotated_path(&self.path, 1), |length| length.saturating_sub(rest), rest)?,
            start => (start, Vec::new()),
        };
        drop(generation);
        all.extend(&bytes[..whole]);
        // Only a part of it may have been read.
        let skipped = if start > 0 { first_line(&all) } else { 0 };
        let lines = split(&all[skipped..]).map(parse).filter(|line| filter.accepts(line));
        let mut lines: Vec<Line> = lines.collect();
        lines.drain(..lines.len().saturating_sub(count));
        Ok((lines, end))
    }

    /// Reads up to `count` lines that `filter` accepts, and moves `at` behind them.
    pub fn read(
        &self,
        at: &mut Position,
        count: usize,
        filter: &mut LineFilter,
    ) -> io::Result<Batch> {
        let generation = self.generation.read();
        let mut batch = Batch::default();
        if at.generation > *generation || *generation - at.generation > u64::from(OLD_FILES_MAX) {
            batch.lost = true;
            let offset = self.path.metadata().map_or(0, |found| found.len());
            *at = Position { generation: *generation, offset };
            return Ok(batch);
        }
        batch.dropped = self.drop_lines(at, *generation)?;
        loop {
            let is_old = at.generation < *generation;
            let path = self.file(at.generation, *generation);
            let length = path.metadata().map_or(0, |found| found.len());
            if at.offset > length && !is_old {
                // Another program truncated it.
                at.offset = 0;
            }
            let (_, bytes) = part(&path, |_| at.offset, READ_BYTES)?;
            let ends_here = at.offset + bytes.len() as u64 >= length;
            let whole = match bytes.iter().rposition(|byte| *byte == b'\n') {
                // An old file does not grow any more; an overlong line is truncated.
                _ if is_old && ends_here => bytes.len(),
                None if bytes.len() as u64 == READ_BYTES => bytes.len(),
                found => found.map_or(0, |at| at + 1),
            };
            for raw in split(&bytes[..whole]) {
                if batch.lines.len() == count {
                    return Ok(batch);
                }
                at.offset += raw.len() as u64;
                batch.lines.extend(Some(parse(raw)).filter(|line| filter.accepts(line)));
            }
            if !(is_old && ends_here) {
                return Ok(batch);
            }
            *at = Position { generation: at.generation + 1, offset: 0 };
        }
    }

    fn file(&self, wanted: u64, now: u64) -> PathBuf {
        rotated_path(&self.path, (now - wanted) as u32)
    }

    /// Moves a position that is too far behind; returns how many lines that drops.
    fn drop_lines(&self, at: &mut Position, now: u64) -> io::Result<u64> {
        let length =
            |generation| self.file(generation, now).metadata().map_or(0, |found| found.len());
        let end: u64 = (at.generation..=now).map(length).sum();
        if end.saturating_sub(at.offset) <= BEHIND_BYTES_MAX {
            return Ok(0);
        }
        let mut dropped = 0;
        while at.generation < now {
            dropped += self.count_lines(*at, now, length(at.generation))?;
            *at = Position { generation: at.generation + 1, offset: 0 };
        }
        let target = length(now).saturating_sub(CAUGHT_UP_BYTES).max(at.offset);
        dropped += self.count_lines(*at, now, target)?;
        // To the end of the line at that position.
        if target > at.offset {
            let (_, rest) = part(&self.path, |_| target, READ_BYTES)?;
            at.offset = target + first_line(&rest) as u64;
            dropped += 1;
        }
        Ok(dropped)
    }

    fn count_lines(&self, from: Position, now: u64, to: u64) -> io::Result<u64> {
        let path = self.file(from.generation, now);
        let (mut at, mut lines) = (from.offset, 0);
        while at < to {
            let (_, bytes) = part(&path, |_| at, READ_BYTES.min(to - at))?;
            if bytes.is_empty() {
                break;
            }
            at += bytes.len() as u64;
            lines += split(&bytes).filter(|line| line.ends_with(b"\n")).count() as u64;
        }
        Ok(lines)
    }
}

/// Returns the length of the first line.
fn first_line(bytes: &[u8]) -> usize {
    bytes.iter().position(|byte| *byte == b'\n').map_or(bytes.len(), |at| at + 1)
}

/// Splits into lines, with their ends.
fn split(bytes: &[u8]) -> impl Iterator<Item = &[u8]> {
    bytes.split_inclusive(|byte| *byte == b'\n')
}

fn parse(raw: &[u8]) -> Line {
    let cut = raw.len() > LINE_BYTES_MAX;
    let text = String::from_utf8_lossy(&raw[..raw.len().min(LINE_BYTES_MAX)]);
    let mut text = plain(text.trim_end_matches('\n'));
    if cut {
        text.push('…');
    }
    Line::parse(text)
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used, reason = "tests")]
    use super::*;
    use crate::data_dir::logs::line::Level;
    use crate::data_dir::logs::open;
    use std::fs::File;
    use std::io::Write;

    struct Site {
        _directory: tempfile::TempDir,
        log: Log,
        writer: File,
    }

    fn site() -> Site {
        let directory = tempfile::tempdir().unwrap();
        let path = directory.path().join("node1.log");
        let writer = open(&path).unwrap();
        Site { _directory: directory, log: Log::new(path), writer }
    }

    impl Site {
        fn write(&mut self, text: &str) {
            self.writer.write_all(text.as_bytes()).unwrap();
        }

        fn last(&self, count: usize) -> (Vec<String>, Position) {
            let (lines, at) = self.log.last(count, &mut LineFilter::default()).unwrap();
            (lines.into_iter().map(|line| line.text).collect(), at)
        }

        fn next(&self, at: &mut Position) -> Vec<String> {
            let batch = self.log.read(at, 200, &mut LineFilter::default()).unwrap();
            assert_eq!((batch.dropped, batch.lost), (0, false));
            batch.lines.into_iter().map(|line| line.text).collect()
        }
    }

    #[test]
    fn complete_lines_are_returned_once_across_rotations() {
        let mut site = site();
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
        let again: Position = at.to_string().parse().unwrap();
        assert_eq!(site.next(&mut at), ["nine"]);
        assert_eq!(site.next(&mut { again }), ["nine"], "a position can be used again");
        assert_eq!(site.last(9).0, ["seven", "eight", "nine"], "of the previous file and this one");
    }

    #[test]
    fn the_last_lines_continue_in_the_previous_file() {
        let mut site = site();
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
        let mut site = site();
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
        let mut foreign: Position = "17-0".parse().unwrap();
        assert!(site.log.read(&mut foreign, 1, &mut LineFilter::default()).unwrap().lost);
        assert!("17".parse::<Position>().is_err());
    }

    #[test]
    fn a_slow_follower_gets_the_number_of_dropped_lines() {
        let mut site = site();
        let (_, mut at) = site.last(0);
        let line = format!("{}\n", "x".repeat(99));
        let count = BEHIND_BYTES_MAX / 100 + 1_000;
        site.write(&line.repeat(count as usize / 2));
        site.log.rotate(1).unwrap();
        site.write(&line.repeat((count - count / 2) as usize));
        let (mut got, mut dropped) = (0, 0);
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
        let mut site = site();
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
        let mut site = site();
        for number in 0..100 {
            let level = if number % 10 == 0 { "WARN" } else { "INFO" };
            site.write(&format!("2026-01-01T00:00:00Z {level} line {number}\n"));
        }
        let filter = || LineFilter::new(Some(Level::Warn), Some("LINE"));
        let (last, _) = site.log.last(2, &mut filter()).unwrap();
        assert_eq!(last[0].text, "2026-01-01T00:00:00Z WARN line 80");
        let mut at: Position = site.last(0).1;
        at.offset = 0;
        let batch = site.log.read(&mut at, 4, &mut filter()).unwrap();
        assert_eq!(batch.lines.len(), 4);
        let rest = site.log.read(&mut at, 200, &mut filter()).unwrap();
        assert_eq!(rest.lines.len(), 6, "nothing twice, nothing left out");
    }
}
