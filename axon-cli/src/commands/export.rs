//! `export`: keys and values as lines of JSON.

use super::bulk::{preview_query, report_skipped_locks};
use super::scope::ScopeArgs;
use crate::connection::{Axon, ConsistencyArgs};
use crate::failure::Result;
use crate::interrupt;
use crate::terminal::{self, NewFile};
use crate::values::{self, Moment, counted, key_text};
use axon_core::wire::kv;
use clap::Args;
use futures_util::TryStreamExt;
use indicatif::ProgressBar;
use std::path::{Path, PathBuf};

/// Export keys and values to a file
///
/// Writes one JSON object per line, with all keys read at the same revision. Unlike a backup, an
/// export doesn't include leases or users. To export a single key, use `axon get KEY --json`.
#[derive(Args)]
// A job that has forgotten the flag would save one key, and nobody would notice.
#[command(mut_arg("key", |key| key.requires("prefix").help("The prefix. Default: all keys")))]
pub struct ExportArgs {
    #[command(flatten)]
    scope: ScopeArgs,
    /// The output file, or - for standard output
    #[arg(short = 'f', long = "file", value_name = "FILE", default_value = "-")]
    output: PathBuf,
    /// Export the keys as they were at this revision or time
    #[arg(long, value_name = "REV|TIME")]
    at: Option<Moment>,
    /// Show what would be exported without writing anything
    #[arg(long)]
    dry_run: bool,
    #[command(flatten)]
    pub consistency: ConsistencyArgs,
}

impl ExportArgs {
    pub async fn run(&self, axon: &Axon) -> Result {
        let snapshot = values::snapshot(&axon.store, self.at).await?;
        let query = snapshot.range(self.scope.range()?);

        if self.dry_run {
            let keys = axon.store.range(self.scope.range()?);
            let at = Some(snapshot.revision());
            let count = preview_query(keys, at, self.scope.absent(), |key| key_text(key)).await?;
            terminal::say(format_args!(
                "would export {} from {}",
                counted(count, "key"),
                axon.label
            ));
            return Ok(());
        }

        let count = query.clone().count().await?.count;
        if count == 0 {
            return Err(self.scope.absent());
        }
        let mut file = NewFile::create(&self.output)?;
        interrupt::set_state(file.state_if_interrupted());

        // A progress bar would get mixed up with keys that go to the same terminal.
        let goes_to_terminal = self.output == Path::new("-") && terminal::is_terminal();
        let bar = if goes_to_terminal { ProgressBar::hidden() } else { terminal::progress(count) };

        let mut exported = 0;
        let mut keys = query.skip_locks().stream().await?;
        while let Some(found) = keys.try_next().await? {
            file.write(terminal::json_line(&kv::Envelope::new(&found)).as_bytes())?;
            bar.inc(1);
            exported += 1;
        }

        // The count included lock keys.
        if exported == 0 {
            return Err(self.scope.absent());
        }
        file.finish()?;
        drop(bar);

        report_skipped_locks(count - exported);
        let keys = counted(exported, "key");
        terminal::say(format_args!("exported {keys} at revision {}", snapshot.revision()));
        Ok(())
    }
}
