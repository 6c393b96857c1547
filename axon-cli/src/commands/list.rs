//! `ls` and `du`. They read pages without values, and hold one at a time.

use crate::connection::Axon;
use crate::failure::{Exit, Failure, Result, malformed};
use crate::terminal::{self, Table, cell};
use crate::values::{Moment, Raw, counted, encoded, escaped, size};
use axon_core::wire::kv::{Envelope, Folder, Page};
use axon_core::{Bytes, Child, KeyValue};
use clap::Args;
use console::style;
use serde_json::json;
use std::cmp::Reverse;
use std::collections::BinaryHeap;

const PAGE_KEYS: usize = 2_000;

pub fn none_below(prefix: &Raw) -> Failure {
    Exit::Absent.because(format!("no keys begin with {prefix}"))
}

/// Calls `visit` with each page of `GET /v1/kv` for `prefix` and the further `parameters`.
async fn pages(
    axon: &Axon,
    prefix: &Raw,
    parameters: &str,
    mut visit: impl FnMut(Page) -> Result,
) -> Result {
    let target = format!("/v1/kv?prefix={}&limit={PAGE_KEYS}&{parameters}", encoded(prefix));
    let mut page: Page = axon.get(&target).await?;
    if !prefix.is_empty()
        && page.items.is_empty()
        && page.prefixes.as_ref().is_none_or(Vec::is_empty)
    {
        return Err(none_below(prefix));
    }
    loop {
        let next = page.next.take();
        visit(page)?;
        let Some(cursor) = next else { return Ok(()) };
        page = axon.get(&format!("{target}&cursor={cursor}")).await?;
    }
}

/// Returns a key without its value, and the size of that.
fn sized(envelope: Envelope) -> Result<(KeyValue, u64)> {
    let bytes = envelope.value_bytes().unwrap_or_default() as u64;
    Ok((envelope.into_key_value().map_err(malformed)?, bytes))
}

/// List keys and folders
///
/// A folder is a common prefix up to the next /. All of a listing is of one revision.
#[derive(Args)]
pub struct List {
    /// List only the keys that begin with this
    prefix: Option<Raw>,
    /// Show sizes, revisions and leases
    #[arg(short)]
    long: bool,
    /// List all keys instead of folders
    #[arg(short)]
    recursive: bool,
    /// List the keys that existed at a revision or a time
    #[arg(long, value_name = "REV|TIME")]
    at: Option<Moment>,
}

impl List {
    pub async fn run(self, axon: &Axon) -> Result {
        let mut parameters =
            vec![if self.long { "preview=0" } else { "keys_only=true" }.to_owned()];
        parameters.extend((!self.recursive).then(|| "delimiter=/".into()));
        if let Some(moment) = self.at {
            parameters.push(format!("revision={}", moment.revision(&axon.store).await?));
        }
        let mut needs_headings = self.long && terminal::is_terminal();
        let print = |Page { items, prefixes, .. }: Page| {
            let folders = prefixes.unwrap_or_default();
            if axon.json {
                return folders
                    .iter()
                    .try_for_each(terminal::json)
                    .and(items.iter().try_for_each(terminal::json));
            }
            if std::mem::take(&mut needs_headings) {
                terminal::line(style(columns("SIZE", "REVISION", "LEASE") + "KEY").bold())?;
            }
            self.print(items, folders)
        };
        pages(axon, &self.prefix.clone().unwrap_or_default(), &parameters.join("&"), print).await
    }

    fn print(&self, items: Vec<Envelope>, folders: Vec<Folder>) -> Result {
        let mut lines = Vec::with_capacity(items.len() + folders.len());
        for folder in folders {
            let Child { prefix, count } = folder.into_child().map_err(malformed)?;
            let more = if count >= Child::COUNT_MAX { ">=" } else { "" };
            lines.push((
                prefix,
                true,
                self.long.then(|| columns(&format!("{more}{}", counted(count, "key")), "-", "-")),
            ));
        }
        for item in items {
            let (KeyValue { key, mod_revision, lease, .. }, bytes) = sized(item)?;
            lines.push((
                key,
                false,
                self.long.then(|| columns(&size(bytes), &mod_revision.to_string(), &cell(lease))),
            ));
        }
        lines.sort();
        for (name, is_folder, columns) in lines {
            let columns = columns.unwrap_or_default();
            if terminal::is_terminal() {
                let name = style(escaped(name));
                terminal::line(format_args!(
                    "{columns}{}",
                    if is_folder { name.blue().bold() } else { name }
                ))?;
            } else {
                terminal::write(&[columns.as_bytes(), &name, b"\n"].concat())?;
            }
        }
        Ok(())
    }
}

fn columns(size: &str, revision: &str, lease: &str) -> String {
    format!("{size:>12}  {revision:>10}  {lease:>16}  ")
}

/// Show which folders and keys take the most space
///
/// Counts the bytes of current keys and values, without their history.
#[derive(Args)]
pub struct Usage {
    /// Count only the keys that begin with this
    prefix: Option<Raw>,
    /// How many to show
    #[arg(short = 'n', long, value_name = "N", default_value_t = 20)]
    limit: u16,
}

/// A folder, or a key outside of any.
#[derive(Default, PartialEq, Eq, PartialOrd, Ord)]
struct Entry {
    bytes: u64,
    keys: u64,
    name: Bytes,
}

impl Usage {
    pub async fn run(self, axon: &Axon) -> Result {
        let prefix = self.prefix.unwrap_or_default();
        let bar = terminal::progress(axon.store.prefix(&prefix).count().await?.count);
        let (mut largest, mut current, mut total) =
            (BinaryHeap::new(), Entry::default(), Entry::default());
        let mut close = |entry: Entry| {
            largest.extend((entry.keys > 0).then_some(Reverse(entry)));
            if largest.len() > self.limit.into() {
                largest.pop();
            }
        };
        // The keys of a folder are adjacent.
        let count = |page: Page| {
            bar.inc(page.items.len() as u64);
            for item in page.items {
                let (KeyValue { key, .. }, value_bytes) = sized(item)?;
                let slash = key.iter().skip(prefix.len()).position(|byte| *byte == b'/');
                let name = key.slice(..slash.map_or(key.len(), |at| prefix.len() + at + 1));
                if name != current.name {
                    close(std::mem::replace(&mut current, Entry { name, ..Entry::default() }));
                }
                for entry in [&mut current, &mut total] {
                    entry.bytes += key.len() as u64 + value_bytes;
                    entry.keys += 1;
                }
            }
            Ok(())
        };
        pages(axon, &prefix, "preview=0", count).await?;
        close(current);
        drop(bar);
        let mut entries = largest.into_sorted_vec().into_iter().map(|it| it.0);
        if axon.json {
            return entries.try_for_each(|Entry { bytes, keys, name }| {
                terminal::json(&json!({ "name": escaped(name), "keys": keys, "bytes": bytes }))
            });
        }
        let row = |Entry { bytes, keys, name }| {
            let share = format!("{:.0}%", 100.0 * bytes as f64 / total.bytes as f64);
            [size(bytes), share, keys.to_string(), escaped(name)]
        };
        Table::new(["SIZE", "SHARE", "KEYS", "NAME"], entries.map(row)).print()?;
        terminal::say(format_args!("{} in {}", size(total.bytes), counted(total.keys, "key")));
        Ok(())
    }
}
