//! `edit`: opens a value in an editor, and checks its syntax before saving it.

use super::keys::report_put;
use super::syntax::{ValueFormat, file_suffix};
use crate::connection::Axon;
use crate::failure::{FailureCode, Result};
use crate::values::Raw;
use crate::{interrupt, terminal};
use axon_core::{Bytes, Expect, Expiry, KeyValue, Swap};
use clap::Args;
use std::io::{IsTerminal, Write};
use std::path::Path;

/// Edit a value in your editor
///
/// Opens the value in $VISUAL or $EDITOR. The key keeps its TTL or lease.
///
/// If the key ends in .json, .yaml, .yml or .toml, or already holds a JSON object or array, the
/// syntax is checked before saving. After a syntax error, you can edit again, save anyway, or quit.
///
/// If you quit, or someone else changes the key while you are editing, the value is not saved and
/// your edit is kept in a temporary file.
#[derive(Args)]
pub struct EditArgs {
    /// The key to edit or create
    key: Raw,
    /// Save the value without checking its syntax
    #[arg(long)]
    no_check: bool,
}

impl EditArgs {
    pub async fn run(self, axon: &Axon) -> Result {
        let found = axon.store.get(&self.key).await?;
        let (expected, old) = match found {
            Some(KeyValue { mod_revision, value, .. }) => {
                (Expect::ModRevision(mod_revision), value)
            }
            None => (Expect::Absent, Bytes::new()),
        };

        let suffix = file_suffix(&self.key);
        let mut file = tempfile::Builder::new().prefix("axon-").suffix(&suffix).tempfile()?;
        file.write_all(&old)?;
        let format = if self.no_check { None } else { ValueFormat::detect(&suffix, &old) };

        let new = loop {
            run_editor(file.path())?;

            // Editors end a file with a newline. It is removed unless the old value had one.
            let mut new = terminal::read(file.path())?;
            if new.ends_with(b"\n") && !old.ends_with(b"\n") {
                new.pop();
                new.pop_if(|last| *last == b'\r' && !old.ends_with(b"\r"));
            }
            if new == old {
                file.disable_cleanup(false);
                terminal::say("unchanged");
                return Ok(());
            }

            // Keep the file until the edit is known to be saved.
            file.disable_cleanup(true);
            interrupt::set_state(format!("your edit was kept in {}", file.path().display()));
            if should_save(format, &new)? {
                break new;
            }
        };

        let advice = "the value may have been stored: check with `axon history`";
        let expiry = if expected == Expect::Absent { Expiry::Never } else { Expiry::Keep };
        let put = axon.store.put_if(&self.key, expected, new).expiry(expiry);
        let swap = interrupt::writing(advice, put).await?;
        if matches!(swap, Swap::Done(_)) {
            file.disable_cleanup(false);
        }
        report_put(axon, &self.key, swap)
    }
}

fn run_editor(path: &Path) -> Result {
    let variable = |name| std::env::var(name).ok().filter(|value| !value.is_empty());
    let editor = match variable("VISUAL").or_else(|| variable("EDITOR")) {
        Some(editor) => editor,
        None if std::io::stdin().is_terminal() => "vi".into(),
        None => {
            return Err(FailureCode::Usage
                .because("cannot open an editor: there is no terminal and EDITOR is not set"));
        }
    };

    // Ctrl-C in the editor must not end this process.
    let _signals = interrupt::take_over()?;

    // A shell runs the editor, because the variable may include arguments.
    let script = format!("{editor} \"$0\"");
    let status = std::process::Command::new("sh").args(["-c", &script]).arg(path).status()?;

    if !status.success() {
        let message = format!("{editor} failed ({status}); nothing was changed");
        return Err(FailureCode::Failed.because(message));
    }
    Ok(())
}

/// Checks the syntax of `value`, and asks what to do if it is invalid. Returns `false` if the user
/// wants to edit it again, and fails if the user quits.
fn should_save(format: Option<ValueFormat>, value: &[u8]) -> Result<bool> {
    let Some(format) = format else { return Ok(true) };
    let Err(error) = format.check(value) else { return Ok(true) };
    terminal::say(format_args!("the value is not valid {}: {error}", format.name()));

    let question = "edit again, save anyway, or quit? [e/s/Q] ";
    let answer = terminal::prompt(question, "pass --no-check to save the value anyway")?;
    match answer.trim().to_lowercase().as_str() {
        "e" | "edit" => Ok(false),
        "s" | "save" => Ok(true),
        _ => Err(FailureCode::Failed.because("cancelled; nothing was changed")),
    }
}
