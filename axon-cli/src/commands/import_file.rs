//! Divides the input of `import` into requests. The cluster decides what their lines mean.
//!
//! The input is a stream of JSON values, however they are indented. An array and the output of
//! etcdctl have several items, and any other value is one. Each item becomes a line: the one on
//! which it begins if that is free, so that the cluster's errors point into the file.
//!
//! The dashboard reads the same files. `tests/cases/imports.json` keeps the two alike.

use axon_core::limits::OPERATIONS_MAX;
use axon_server::cli::restore::check_format;
use encoding_rs_io::DecodeReaderBytesBuilder;
use serde::Deserialize;
use serde::de::IgnoredAny;
use serde_json::value::RawValue;
use std::collections::VecDeque;
use std::fs::File;
use std::io::{self, BufRead, BufReader, Read, Seek};
use std::path::Path;

/// How much of a pipe is kept in memory. A container may have no temporary directory.
const SPOOL_BYTES: usize = 256 << 20;
/// The most bytes in a request, unless it is a single line.
const PART_BYTES_MAX: usize = 1 << 20;
/// How much is read to recognize another kind of file.
const HEAD_BYTES: u64 = 512;
/// How backups and the objects of an archive begin.
const BACKUP_MARKS: [&[u8]; 2] = [b"AXONB", b"AXAR"];

trait Rewindable: Read + Seek {}

impl<T: Read + Seek> Rewindable for T {}

/// The input of an import, which can be read twice.
pub struct ImportFile(Box<dyn Rewindable>);

impl ImportFile {
    /// Opens a file; standard input for `-`.
    pub fn open(path: &Path) -> io::Result<Self> {
        let mut bytes: Box<dyn Rewindable> = match path {
            path if path == "-" => Box::new(spool(io::stdin())?),
            path if path.is_file() => Box::new(File::open(path)?),
            pipe => Box::new(spool(File::open(pipe)?)?),
        };

        let mut head = Vec::new();
        bytes.rewind()?;
        bytes.by_ref().take(HEAD_BYTES).read_to_end(&mut head)?;
        check_format(&head).map_err(io::Error::other)?;
        if BACKUP_MARKS.iter().any(|mark| head.starts_with(mark)) {
            let reason = "this is a backup, not an export: restore it with `axon-server restore`";
            return Err(io::Error::other(reason));
        }
        Ok(Self(bytes))
    }

    /// Reads the file from its start.
    pub fn parts(&mut self) -> io::Result<Parts<impl Read + use<'_>>> {
        self.0.rewind()?;
        let text =
            DecodeReaderBytesBuilder::new().utf8_passthru(true).strip_bom(true).build(&mut self.0);
        let reader = BufReader::new(text);
        Ok(Parts { reader, line: 1, last_item: 0, items: VecDeque::new(), format: None })
    }
}

/// Copies a pipe, which can be read only once.
fn spool(mut pipe: impl Read) -> io::Result<impl Rewindable> {
    let mut copy = tempfile::spooled_tempfile(SPOOL_BYTES);
    io::copy(&mut pipe, &mut copy).map_err(|error| {
        io::Error::other(format!("cannot copy the input ({error}): pass a file, or set TMPDIR"))
    })?;
    Ok(copy)
}

/// Whose items a file has.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Format {
    Axon,
    Etcd,
    Consul,
}

/// The lines of one request.
pub struct Part {
    pub body: String,
    pub first_line: u64,
    pub last_line: u64,
    format: Format,
}

impl Part {
    /// Returns the path of the request, with the further parameters in `query`.
    pub fn target(&self, query: &str) -> String {
        let format = match self.format {
            Format::Axon => "",
            Format::Etcd => "&from_etcd=true",
            Format::Consul => "&from_consul=true",
        };
        format!("/v1/import?{query}&first_line={}{format}", self.first_line)
    }
}

/// Reads a file part by part.
pub struct Parts<R> {
    reader: BufReader<R>,
    /// The line that the reader is in, from 1.
    line: u64,
    /// The line of the last item that was read.
    last_item: u64,
    /// The items that were read and are in no part yet, with their lines.
    items: VecDeque<(u64, String)>,
    format: Option<Format>,
}

impl<R: Read> Parts<R> {
    /// Returns the next part; `None` at the end of the file.
    pub fn read_next(&mut self) -> io::Result<Option<Part>> {
        self.fill()?;
        let (Some(format), Some((line, body))) = (self.format, self.items.pop_front()) else {
            return Ok(None);
        };
        let mut part = Part { body, first_line: line, last_line: line, format };

        for _ in 1..OPERATIONS_MAX {
            self.fill()?;
            let breaks = |line: u64| (line - part.last_line) as usize;
            let fits = |(line, json): &mut (u64, String)| {
                part.body.len() + breaks(*line) + json.len() <= PART_BYTES_MAX
            };
            let Some((line, json)) = self.items.pop_front_if(fits) else { break };

            part.body.extend(["\n".repeat(breaks(line)), json]);
            part.last_line = line;
        }
        Ok(Some(part))
    }

    /// Reads values until there is an item, or the file ends.
    fn fill(&mut self) -> io::Result<()> {
        while self.items.is_empty()
            && let Some(first_byte) = self.skip_white_space()?
        {
            let line = self.line;
            let read = self.read_value(first_byte);
            read.map_err(|reason| io::Error::other(format!("line {line}: {reason}")))?;
        }
        Ok(())
    }

    /// Returns the next byte that is not white space, and leaves it unread.
    fn skip_white_space(&mut self) -> io::Result<Option<u8>> {
        loop {
            match self.reader.fill_buf()?.first().copied() {
                Some(byte) if byte.is_ascii_whitespace() => self.line += u64::from(byte == b'\n'),
                other => return Ok(other),
            }
            self.reader.consume(1);
        }
    }

    fn read_value(&mut self, first_byte: u8) -> Result<(), String> {
        if !matches!(first_byte, b'{' | b'[') {
            return Err("expected a JSON object or array; convert CSV and other formats to lines \
                        such as {\"key\":\"a\",\"value\":\"b\"}"
                .into());
        }

        // The parser reads nothing beyond the closing bracket.
        let mut parser = serde_json::Deserializer::from_reader(&mut self.reader);
        let value = Box::<RawValue>::deserialize(&mut parser)
            .map_err(|error| format!("invalid JSON: {error} of the value that begins here"))?;

        let (format, items) = items_of(&value)?;
        if !items.is_empty() && *self.format.get_or_insert(format) != format {
            return Err("the file has different formats: import them one by one".into());
        }
        for item in items {
            // JSON has line breaks only between its tokens.
            self.last_item = self.line.max(self.last_item + 1);
            self.items.push_back((self.last_item, item.get().replace('\n', " ")));
        }
        self.line += value.get().matches('\n').count() as u64;
        Ok(())
    }
}

/// The fields that tell the formats apart.
#[derive(Default, Deserialize)]
struct Shape<'a> {
    key: Option<IgnoredAny>,
    value: Option<IgnoredAny>,
    flags: Option<IgnoredAny>,
    header: Option<IgnoredAny>,
    #[serde(borrow)]
    kvs: Option<Vec<&'a RawValue>>,
    more: Option<bool>,
    count: Option<u64>,
}

impl<'a> Shape<'a> {
    /// A value of any other shape is an item, and the cluster says what is wrong with it.
    fn of(value: &'a RawValue) -> Self {
        serde_json::from_str(value.get()).unwrap_or_default()
    }
}

fn items_of(value: &RawValue) -> Result<(Format, Vec<&RawValue>), String> {
    if value.get().starts_with('[') {
        let items: Vec<&RawValue> = serde_json::from_str(value.get()).unwrap_or_default();
        let is_consul = items.iter().all(|item| Shape::of(item).flags.is_some());
        return Ok((if is_consul { Format::Consul } else { Format::Axon }, items));
    }

    let Shape { key, header, kvs, more, count, .. } = Shape::of(value);
    let is_etcd = key.is_none() && (header.is_some() || kvs.is_some());
    if !is_etcd {
        return Ok((Format::Axon, vec![value]));
    }

    let items = kvs.unwrap_or_default();
    if more == Some(true) {
        let [found, all] = [items.len() as u64, count.unwrap_or_default()];
        return Err(format!("this is only {found} of {all} keys: run etcdctl without --limit"));
    }

    // etcdctl leaves out an empty value, so a list of keys would erase their values.
    if !items.is_empty() && items.iter().all(|item| Shape::of(item).value.is_none()) {
        return Err("no key has a value: run etcdctl without --keys-only".into());
    }
    Ok((Format::Etcd, items))
}
