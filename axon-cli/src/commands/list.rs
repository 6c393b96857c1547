//! `ls` and `du`. They read pages without values, and hold one at a time.

use super::scope::{ImpliedPrefix, Pattern, none_below};
use crate::connection::{Axon, ConsistencyArgs};
use crate::failure::{Result, malformed};
use crate::terminal::{self, Table, cell};
use crate::values::{Moment, Raw, counted, encoded, key_text, size, timestamp};
use axon_core::wire::kv::{Envelope, Folder, Page};
use axon_core::wire::text::Text;
use axon_core::{Bytes, Child, KeyValue};
use clap::Args;
use console::style;
use serde_json::json;
use std::cmp::Reverse;
use std::collections::BinaryHeap;

const PAGE_KEYS: usize = 2_000;

/// Calls `visit` with each page of `GET /v1/kv` for `prefix` and the further `parameters`.
async fn for_each_page(
    axon: &Axon,
    prefix: &Raw,
    parameters: &str,
    mut visit: impl FnMut(Page) -> Result,
) -> Result {
    let consistency = axon.consistency();
    let target =
        format!("/v1/kv?prefix={}&limit={PAGE_KEYS}&{consistency}&{parameters}", encoded(prefix));
    let mut page: Page = axon.get(&target).await?;

    let is_empty = page.items.is_empty() && page.prefixes.as_ref().is_none_or(Vec::is_empty);
    if is_empty && !prefix.is_empty() {
        return Err(none_below(prefix));
    }

    loop {
        let next = page.next.take();
        visit(page)?;
        let Some(cursor) = next else { return Ok(()) };
        page = axon.get(&format!("{target}&cursor={cursor}")).await?;
    }
}

/// A listed key, with the size of its value instead of the value.
struct ListedKey {
    key_value: KeyValue,
    value_bytes: u64,
}

impl ListedKey {
    fn decode(envelope: Envelope) -> Result<Self> {
        let value_bytes = envelope.value_bytes().unwrap_or_default() as u64;
        Ok(Self { key_value: envelope.into_key_value().map_err(malformed)?, value_bytes })
    }
}

/// List keys and folders
///
/// Keys that share a prefix up to the next / are shown as a folder. The entire listing is read at
/// the same revision. In a terminal, keys are quoted where a shell would need it.
#[derive(Args, Default)]
pub struct ListArgs {
    /// List only keys with this prefix
    prefix: Option<Raw>,
    #[command(flatten)]
    _implied: ImpliedPrefix,
    /// List the keys that match a pattern, such as 'shop/*/price'
    #[arg(long = "match", value_name = "PATTERN", conflicts_with = "prefix")]
    pattern: Option<Pattern>,
    /// Show sizes, revisions, and leases or expiry times
    #[arg(short)]
    long: bool,
    /// List every key instead of grouping keys into folders
    #[arg(short, long, alias = "keys-only")]
    recursive: bool,
    /// List the keys that existed at this revision or time
    #[arg(long, value_name = "REV|TIME")]
    at: Option<Moment>,
    #[command(flatten)]
    pub consistency: ConsistencyArgs,
}

/// A line of a listing. Lines are ordered by name.
#[derive(PartialEq, Eq, PartialOrd, Ord)]
struct ListLine {
    name: Bytes,
    is_folder: bool,
    /// What `-l` shows before the name; otherwise empty.
    columns: String,
}

impl ListLine {
    /// Prints the name escaped for a person, and exactly into a pipe.
    fn print(&self) -> Result {
        if !terminal::is_terminal() {
            return terminal::write(&[self.columns.as_bytes(), &self.name, b"\n"].concat());
        }

        let mut name = style(key_text(&self.name));
        if self.is_folder {
            name = name.blue().bold();
        }
        terminal::line(format_args!("{}{name}", self.columns))
    }
}

impl ListArgs {
    /// Returns the arguments that list every key under `prefix`.
    pub fn all_keys(prefix: Raw, at: Option<Moment>) -> Self {
        Self { prefix: Some(prefix), recursive: true, at, ..Self::default() }
    }

    pub async fn run(&self, axon: &Axon) -> Result {
        let parameters = self.parameters(axon).await?;
        let prefix = self.pattern.as_ref().map(|pattern| &pattern.prefix).or(self.prefix.as_ref());
        let prefix = prefix.cloned().unwrap_or_default();

        // The headings wait for the first page, so that a failure prints none.
        let mut needs_headings = self.long && terminal::is_terminal();
        let mut has_match = false;
        let print = |mut page: Page| {
            if let Some(pattern) = &self.pattern {
                page.items = matching(page.items, pattern)?;
                if page.items.is_empty() {
                    return Ok(());
                }
                has_match = true;
            }

            let folders = page.prefixes.unwrap_or_default();
            if axon.json {
                folders.iter().try_for_each(terminal::json)?;
                return page.items.iter().try_for_each(terminal::json);
            }

            if needs_headings {
                needs_headings = false;
                terminal::line(
                    style(columns("SIZE", "REVISION", "LEASE OR EXPIRY") + "KEY").bold(),
                )?;
            }
            self.print(page.items, folders)
        };
        for_each_page(axon, &prefix, &parameters, print).await?;

        match &self.pattern {
            Some(pattern) if !has_match => Err(pattern.absent()),
            _ => Ok(()),
        }
    }

    /// Returns the parameters of the query, besides the prefix and the limit.
    async fn parameters(&self, axon: &Axon) -> Result<String> {
        // With `preview=0` the server sends the size of each value, but none of its bytes.
        let content = if self.long { "preview=0" } else { "keys_only=true" };

        let mut parameters = vec![content.to_owned()];
        if !self.recursive && self.pattern.is_none() {
            parameters.push("delimiter=/".into());
        }
        if let Some(moment) = self.at {
            parameters.push(format!("revision={}", moment.revision(&axon.store).await?));
        }
        Ok(parameters.join("&"))
    }

    /// Prints the keys and the folders of one page, merged by name.
    fn print(&self, items: Vec<Envelope>, folders: Vec<Folder>) -> Result {
        let mut lines = Vec::with_capacity(items.len() + folders.len());
        for folder in folders {
            lines.push(self.folder_line(folder.into_child().map_err(malformed)?));
        }
        for item in items {
            lines.push(self.key_line(ListedKey::decode(item)?));
        }

        lines.sort();
        lines.iter().try_for_each(ListLine::print)
    }

    fn folder_line(&self, folder: Child) -> ListLine {
        let columns = if self.long {
            let at_least = if folder.count >= Child::COUNT_MAX { ">=" } else { "" };
            columns(&format!("{at_least}{}", counted(folder.count, "key")), "-", "-")
        } else {
            String::new()
        };
        ListLine { name: folder.prefix, is_folder: true, columns }
    }

    fn key_line(&self, listed: ListedKey) -> ListLine {
        let KeyValue { key, mod_revision, lease, expires_at, .. } = listed.key_value;
        let columns = if self.long {
            let expiry = expires_at.map_or_else(|| cell(lease), timestamp);
            columns(&size(listed.value_bytes), &mod_revision.to_string(), &expiry)
        } else {
            String::new()
        };
        ListLine { name: key, is_folder: false, columns }
    }
}

fn matching<'a>(items: Vec<Envelope<'a>>, pattern: &Pattern) -> Result<Vec<Envelope<'a>>> {
    let mut kept = Vec::new();
    for item in items {
        if pattern.matches(&item.key().map_err(malformed)?) {
            kept.push(item);
        }
    }
    Ok(kept)
}

fn columns(size: &str, revision: &str, expiry: &str) -> String {
    format!("{size:>12}  {revision:>10}  {expiry:>24}  ")
}

/// Show which folders and keys use the most space
///
/// Sizes include the current keys and values, but not their history.
#[derive(Args)]
pub struct DuArgs {
    /// Count only keys with this prefix
    prefix: Option<Raw>,
    #[command(flatten)]
    _implied: ImpliedPrefix,
    /// Maximum number of entries to show
    #[arg(short = 'n', long, value_name = "N", default_value_t = 20)]
    limit: u16,
    #[command(flatten)]
    pub consistency: ConsistencyArgs,
}

/// A folder, or a key outside of any. Entries are ordered by size.
#[derive(Default, PartialEq, Eq, PartialOrd, Ord)]
struct UsageEntry {
    bytes: u64,
    keys: u64,
    name: Bytes,
}

/// Sums the sizes of keys that arrive in key order, and keeps only the largest entries.
#[derive(Default)]
struct Tally {
    limit: usize,
    /// The smallest of them is at the top.
    largest: BinaryHeap<Reverse<UsageEntry>>,
    /// The entry of the last key. The keys of a folder are adjacent, so the earlier ones are final.
    current: UsageEntry,
    total: UsageEntry,
}

impl Tally {
    /// Counts a key of `bytes` for the entry `name`.
    fn add(&mut self, name: Bytes, bytes: u64) {
        if name != self.current.name {
            self.close_current();
            self.current.name = name;
        }

        for entry in [&mut self.current, &mut self.total] {
            entry.bytes += bytes;
            entry.keys += 1;
        }
    }

    fn close_current(&mut self) {
        let entry = std::mem::take(&mut self.current);
        if entry.keys > 0 {
            self.largest.push(Reverse(entry));
        }
        if self.largest.len() > self.limit {
            self.largest.pop();
        }
    }
}

/// Returns the folder of `key` directly below `prefix`, or the key itself if it is in none.
fn entry_name(key: &Bytes, prefix: &[u8]) -> Bytes {
    match key.iter().skip(prefix.len()).position(|byte| *byte == b'/') {
        Some(slash) => key.slice(..=prefix.len() + slash),
        None => key.clone(),
    }
}

impl DuArgs {
    pub async fn run(&self, axon: &Axon) -> Result {
        let prefix = self.prefix.clone().unwrap_or_default();
        let bar = terminal::progress(axon.store.prefix(&prefix).count().await?.count);

        let mut tally = Tally { limit: self.limit.into(), ..Tally::default() };
        let count = |page: Page| {
            bar.inc(page.items.len() as u64);
            for item in page.items {
                let ListedKey { key_value: KeyValue { key, .. }, value_bytes } =
                    ListedKey::decode(item)?;
                tally.add(entry_name(&key, &prefix), key.len() as u64 + value_bytes);
            }
            Ok(())
        };

        // With `preview=0` the server sends the size of each value, but none of its bytes.
        for_each_page(axon, &prefix, "preview=0", count).await?;
        tally.close_current();
        drop(bar);

        let Tally { largest, total, .. } = tally;
        let entries = largest.into_sorted_vec().into_iter().map(|Reverse(entry)| entry);
        if axon.json {
            for UsageEntry { bytes, keys, name } in entries {
                let name = Text::new(&name);
                let mut document = json!({ "name": name, "keys": keys, "bytes": bytes });
                if let Some(encoding) = name.encoding() {
                    document["key_encoding"] = json!(encoding);
                }
                terminal::json(&document)?;
            }
            return Ok(());
        }

        let row = |UsageEntry { bytes, keys, name }| {
            let share = format!("{:.0}%", 100.0 * bytes as f64 / total.bytes as f64);
            [size(bytes), share, keys.to_string(), key_text(name)]
        };
        Table::new(["SIZE", "SHARE", "KEYS", "NAME"], entries.map(row)).print()?;
        terminal::say(format_args!("{} in {}", size(total.bytes), counted(total.keys, "key")));
        Ok(())
    }
}
