//! Output, tables, progress bars and prompts. Data goes to standard output, and everything else to
//! standard error.

use crate::failure::{Failure, FailureCode, Result};
use crate::interrupt::{TERMINAL, lock};
use crate::values::{controls_terminal, escaped, escaped_except};
use axon_core::serve::{PemFile, SecretFile, decode_text, only_secret, renamed};
use axon_server::cli::input::parse_path;
use console::{Alignment, measure_text_width, pad_str, style};
use indicatif::{ProgressBar, ProgressFinish, ProgressStyle};
use rustix::fs::{fstat, stat};
use rustix::termios::{LocalModes, OptionalActions, tcgetattr, tcsetattr};
use serde::Serialize;
use std::fmt::Display;
use std::fs::File;
use std::io::{self, BufWriter, IsTerminal, Read, Stdout, Write};
use std::path::{Path, PathBuf};
use std::sync::{LazyLock, Mutex};
use tempfile::NamedTempFile;

/// The limit for a file that is read whole. No value or transaction is as large.
const INPUT_BYTES_MAX: u64 = 64 << 20;

static OUTPUT: LazyLock<Mutex<BufWriter<Stdout>>> =
    LazyLock::new(|| Mutex::new(BufWriter::with_capacity(64 << 10, io::stdout())));
static IS_TERMINAL: LazyLock<bool> = LazyLock::new(|| io::stdout().is_terminal());

/// Reports whether a person reads the output.
pub fn is_terminal() -> bool {
    *IS_TERMINAL
}

fn output_error(error: io::Error) -> Failure {
    let failure = Failure::from(error);
    let message = format!("cannot write the output: {}", failure.message);
    Failure { message, ..failure }.hint("any changes that the command made are still in effect")
}

/// Writes `bytes` as they are. They are buffered until [`flush`].
pub fn write(bytes: &[u8]) -> Result {
    lock(&OUTPUT).write_all(bytes).map_err(output_error)
}

pub fn flush() -> Result {
    lock(&OUTPUT).flush().map_err(output_error)
}

/// Writes a line that is already escaped.
pub fn line(text: impl Display) -> Result {
    writeln!(lock(&OUTPUT), "{text}").map_err(output_error)
}

/// Writes a value: exactly into a pipe, and escaped for a person.
pub fn value(bytes: &[u8]) -> Result {
    if !is_terminal() {
        return write(bytes);
    }
    line(escaped_except(bytes.strip_suffix(b"\n").unwrap_or(bytes), &['\n', '\t']))
}

/// Returns a line of JSON that cannot control a terminal.
pub fn json_line(document: &impl Serialize) -> String {
    let text = serde_json::to_string(document).expect("documents are valid JSON");
    if !text.contains(controls_terminal) {
        return text + "\n";
    }

    let escape = |character: char| {
        if controls_terminal(character) {
            format!("\\u{:04x}", character as u32)
        } else {
            character.into()
        }
    };
    text.chars().map(escape).collect::<String>() + "\n"
}

pub fn json(document: &impl Serialize) -> Result {
    write(json_line(document).as_bytes())
}

/// Tells the user what happens, on standard error. Buffered output is flushed first, to keep the
/// order.
pub fn say(text: impl Display) {
    let _ = flush();
    let _ =
        writeln!(io::stderr(), "{}", escaped_except(renamed(text.to_string()).as_bytes(), &['\n']));
}

/// Rows of text below their headings.
pub struct Table {
    pub headings: Vec<&'static str>,
    pub rows: Vec<Vec<String>>,
}

impl Table {
    pub fn new<const N: usize>(
        headings: [&'static str; N],
        rows: impl IntoIterator<Item = [String; N]>,
    ) -> Self {
        let rows = rows.into_iter().map(|row| row.iter().map(escaped).collect());
        Self { headings: headings.into(), rows: rows.collect() }
    }

    /// Adds a column on the right, with one of the `cells` for each row.
    pub fn add_column(&mut self, heading: &'static str, cells: impl IntoIterator<Item = String>) {
        self.headings.push(heading);
        for (row, cell) in self.rows.iter_mut().zip(cells) {
            row.push(escaped(&cell));
        }
    }

    /// Returns the width of each column.
    pub fn widths(&self) -> impl Iterator<Item = usize> {
        self.headings.iter().enumerate().map(|(column, heading)| {
            let cell_widths = self.rows.iter().map(|row| measure_text_width(&row[column]));
            cell_widths.fold(heading.len(), usize::max)
        })
    }

    pub fn print(&self) -> Result {
        let widths: Vec<_> = self.widths().collect();
        line(style(format_row(&self.headings, &widths)).bold())?;
        for row in &self.rows {
            line(format_row(row, &widths))?;
        }
        Ok(())
    }
}

fn format_row(cells: &[impl AsRef<str>], widths: &[usize]) -> String {
    let padded: Vec<_> = cells
        .iter()
        .zip(widths)
        .map(|(cell, width)| pad_str(cell.as_ref(), *width, Alignment::Left, None))
        .collect();
    padded.join("  ").trim_end().to_owned()
}

/// Returns the text of a cell that may be unknown.
pub fn cell(content: Option<impl Display>) -> String {
    content.map_or_else(|| "-".into(), |content| content.to_string())
}

/// Returns the beginning of a value, for a cell.
pub fn preview(value: &[u8]) -> String {
    // Only as much is escaped as can fill the cell.
    let beginning = &value[..value.len().min(400)];
    console::truncate_str(&escaped(beginning), 80, "...").into()
}

/// Returns a progress bar for `total` keys. It is hidden without a terminal, and cleared when it is
/// dropped.
pub fn progress(total: u64) -> ProgressBar {
    bar(total, "{wide_bar} {human_pos}/{human_len} keys, {per_sec:1}, {eta} left")
}

/// Returns a progress bar with the `indicatif` template.
pub fn bar(total: u64, template: &str) -> ProgressBar {
    let style = ProgressStyle::with_template(template).expect("the template is valid");
    ProgressBar::new(total).with_style(style).with_finish(ProgressFinish::AndClear)
}

/// Shows `text` and reads a line. Without a terminal it fails, with `alternative` as the hint.
pub fn prompt(text: &str, alternative: &str) -> Result<String> {
    if !io::stdin().is_terminal() {
        let message =
            format!("cannot prompt without a terminal: {}", text.trim_end_matches([':', ' ']));
        return Err(FailureCode::Usage.because(message).hint(alternative));
    }

    flush()?;
    write!(io::stderr(), "{}", escaped(text))?;

    let mut answer = String::new();
    io::stdin().read_line(&mut answer)?;
    Ok(answer.trim_end_matches(['\r', '\n']).into())
}

/// Fails unless the user answers `question` with yes.
pub fn confirm(question: &str) -> Result {
    let answer = prompt(&format!("{question} [y/N] "), "pass --yes to confirm")?;
    match answer.trim().to_lowercase().as_str() {
        "y" | "yes" => Ok(()),
        _ => Err(FailureCode::Failed.because("cancelled; nothing was changed")),
    }
}

/// Reads a password from `file`, or else asks for it without echo.
pub fn password(file: Option<&Path>, question: &str) -> Result<String> {
    if let Some(file) = file {
        return read_password(file);
    }

    // The settings are published before they are changed, so that a signal can restore them.
    let settings = tcgetattr(io::stdin()).ok();
    lock(&TERMINAL).clone_from(&settings);
    if let Some(mut quiet) = settings {
        quiet.local_modes = (quiet.local_modes - LocalModes::ECHO) | LocalModes::ECHONL;
        tcsetattr(io::stdin(), OptionalActions::Now, &quiet).map_err(io::Error::from)?;
    }

    let answer = prompt(&format!("{question}: "), "pass the password in a file; see --help");
    if let Some(settings) = lock(&TERMINAL).take() {
        tcsetattr(io::stdin(), OptionalActions::Now, &settings).map_err(io::Error::from)?;
    }
    answer
}

/// Asks twice for a new password of `user`.
pub fn new_password(user: &str) -> Result<String> {
    let new = password(None, &format!("New password for {user}"))?;
    if new != password(None, "Confirm the password")? {
        return Err(FailureCode::Failed.because("the passwords do not match; nothing was changed"));
    }
    Ok(new)
}

/// Reads the only line of a file.
pub fn read_password(path: &Path) -> Result<String> {
    Ok(only_secret(&read_text(path)?).map_err(unusable(path))?.to_owned())
}

/// Reads a token from a file, which may be that of a node during a rotation.
pub fn read_token(path: &Path) -> Result<String> {
    parse_token(&read_text(path)?).map_err(unusable(path))
}

pub fn parse_token(text: &str) -> Result<String, &'static str> {
    Ok(String::from_utf8_lossy(SecretFile::parse(text.as_bytes())?.current).into())
}

pub fn read_pem(path: &Path) -> Result<PemFile> {
    let invalid = |reason| FailureCode::Usage.because(format!("{}: {reason}", path.display()));
    PemFile::parse(&read(path)?).map_err(invalid)
}

/// Reads a whole file of text; standard input for `-`.
pub fn read_text(path: &Path) -> Result<String> {
    Ok(decode_text(&read(path)?).map_err(unusable(path))?.into())
}

fn unusable(path: &Path) -> impl Fn(&'static str) -> Failure {
    move |reason| FailureCode::Usage.because(format!("{} {reason}", path.display()))
}

/// Opens a file; standard input for `-`.
pub fn open(path: &Path) -> Result<Box<dyn Read + Send>> {
    if path == "-" {
        return Ok(Box::new(io::stdin()));
    }
    Ok(Box::new(File::open(path).map_err(Failure::of_file(path))?))
}

/// Reads a whole file; standard input for `-`.
pub fn read(path: &Path) -> Result<Vec<u8>> {
    let mut bytes = Vec::new();
    open(path)?.take(INPUT_BYTES_MAX).read_to_end(&mut bytes).map_err(Failure::of_file(path))?;
    if bytes.len() as u64 == INPUT_BYTES_MAX {
        return Err(FailureCode::Failed.because(format!("{} is too large", path.display())));
    }
    Ok(bytes)
}

/// A file that only its owner can read, and that gets its name once it is complete. The path `-`
/// means standard output.
pub struct NewFile {
    path: PathBuf,
    /// The temporary file in the same directory; `None` for standard output.
    partial: Option<BufWriter<NamedTempFile>>,
}

impl NewFile {
    pub fn create(path: &Path) -> Result<Self> {
        if is_standard_output(path) {
            return Ok(Self { path: path.into(), partial: None });
        }
        parse_path(path).map_err(|reason| FailureCode::Usage.because(reason))?;
        if path.metadata().is_ok_and(|metadata| !metadata.is_file()) {
            let message = format!("{} is not a regular file", path.display());
            return Err(FailureCode::Usage.because(message).hint("use - for standard output"));
        }

        // If the path is a link, replace its target.
        let path = path.canonicalize().unwrap_or_else(|_| path.into());
        let partial = temporary_beside(&path)?;
        Ok(Self { path, partial: Some(BufWriter::new(partial)) })
    }

    /// Returns what an interrupted command has left behind.
    pub fn state_if_interrupted(&self) -> &'static str {
        if self.partial.is_some() { "no file was written" } else { "the output is incomplete" }
    }

    pub fn write(&mut self, bytes: &[u8]) -> Result {
        match &mut self.partial {
            Some(file) => file.write_all(bytes).map_err(Failure::of_file(&self.path)),
            None => write(bytes),
        }
    }

    /// Gives the file its name. It is durable when this returns.
    pub fn finish(self) -> Result {
        match self.partial {
            Some(file) => persist(file, &self.path).map_err(Failure::of_file(&self.path)),
            None => flush(),
        }
    }
}

/// Reports whether `path` is `-`, or another name of standard output, such as `/dev/stdout`.
pub fn is_standard_output(path: &Path) -> bool {
    let (Ok(file), Ok(output)) = (stat(path), fstat(io::stdout())) else { return path == "-" };
    path == "-" || (file.st_dev, file.st_ino) == (output.st_dev, output.st_ino)
}

/// Creates a temporary file in the directory of `path`. Only its owner can read it.
pub fn temporary_beside(path: &Path) -> Result<NamedTempFile> {
    let directory = path.parent().unwrap_or(path);
    NamedTempFile::with_prefix_in(".axon-", directory).map_err(Failure::of_file(path))
}

/// Renames a temporary file to `path`. It is durable when this returns.
pub fn persist(file: BufWriter<NamedTempFile>, path: &Path) -> io::Result<()> {
    let file = file.into_inner()?;
    file.as_file().sync_all()?;
    file.persist(path)?;

    let directory = std::path::absolute(path)?.with_file_name(".");
    File::open(directory)?.sync_all()
}
