//! Presents the input of `import` as lines of JSON, which can be read twice.
//!
//! A file of lines is streamed. A single document is loaded, and each of its items becomes a line.
//! The cluster decides what a line means.

use encoding_rs_io::DecodeReaderBytesBuilder;
use serde::Deserialize;
use serde::de::IgnoredAny;
use serde_json::value::RawValue;
use std::fs::File;
use std::io::{self, Cursor, Read, Seek};
use std::path::Path;

/// How much of a pipe is kept in memory. A container may have no temporary directory.
const SPOOL_BYTES: usize = 256 << 20;
/// How a document begins, without white space: an array, or the response that etcdctl prints.
const DOCUMENT_STARTS: [&str; 4] = ["[", r#"{"header":"#, r#"{"count":"#, r#"{"kvs":"#];
/// How much is read to find that start.
const START_BYTES: u64 = 256;

trait Rewindable: Read + Seek {}

impl<T: Read + Seek> Rewindable for T {}

/// The input of an import.
pub struct ImportFile {
    bytes: Box<dyn Rewindable>,
    /// Whether the lines are the key-values of `etcdctl get -w json`.
    pub is_from_etcd: bool,
}

/// What `etcdctl get -w json` prints.
#[derive(Deserialize)]
struct EtcdResponse<T> {
    #[serde(default = "Vec::new")]
    kvs: Vec<T>,
}

impl ImportFile {
    /// Opens a file; standard input for `-`.
    pub fn open(path: &Path) -> io::Result<Self> {
        let bytes: Box<dyn Rewindable> = match path {
            path if path == "-" => Box::new(spool(io::stdin())?),
            path if path.is_file() => Box::new(File::open(path)?),
            pipe => Box::new(spool(File::open(pipe)?)?),
        };

        let mut file = Self { bytes, is_from_etcd: false };
        if file.is_document()? { Self::split(&io::read_to_string(file.text()?)?) } else { Ok(file) }
    }

    /// Reads the lines from the start, in UTF-8.
    pub fn text(&mut self) -> io::Result<impl Read + use<'_>> {
        self.bytes.rewind()?;
        let mut decoder = DecodeReaderBytesBuilder::new();
        Ok(decoder.utf8_passthru(true).strip_bom(true).build(&mut self.bytes))
    }

    fn is_document(&mut self) -> io::Result<bool> {
        let mut start = Vec::new();
        self.text()?.take(START_BYTES).read_to_end(&mut start)?;
        start.retain(|byte| !byte.is_ascii_whitespace());
        Ok(DOCUMENT_STARTS.iter().any(|known| start.starts_with(known.as_bytes())))
    }

    /// Turns the items of `document` into lines.
    fn split(document: &str) -> io::Result<Self> {
        let is_from_etcd = document.trim_start().starts_with('{');
        let items: Vec<&RawValue> = if is_from_etcd {
            check_has_values(document)?;
            serde_json::from_str::<EtcdResponse<_>>(document)?.kvs
        } else {
            serde_json::from_str(document)?
        };

        // JSON has line breaks only between its tokens.
        let lines: String = items.iter().map(|item| item.get().replace('\n', " ") + "\n").collect();
        Ok(Self { bytes: Box::new(Cursor::new(lines)), is_from_etcd })
    }
}

/// etcdctl leaves out an empty value, so a list of keys would erase their values.
fn check_has_values(document: &str) -> io::Result<()> {
    #[derive(Deserialize)]
    struct Item {
        value: Option<IgnoredAny>,
    }

    let EtcdResponse::<Item> { kvs } = serde_json::from_str(document)?;
    if kvs.is_empty() || kvs.iter().any(|item| item.value.is_some()) {
        return Ok(());
    }
    Err(io::Error::other("no key has a value: run etcdctl without --keys-only"))
}

/// Copies a pipe, which can be read only once.
fn spool(mut pipe: impl Read) -> io::Result<impl Rewindable> {
    let mut copy = tempfile::spooled_tempfile(SPOOL_BYTES);
    io::copy(&mut pipe, &mut copy).map_err(|error| {
        io::Error::other(format!("cannot copy the input ({error}): pass a file, or set TMPDIR"))
    })?;
    Ok(copy)
}
