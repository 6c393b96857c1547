//! `man`: generates a man page for each command. `deploy/dist.sh` packages them.

use crate::failure::{Failure, Result};
use clap::{Args, Command};
use clap_mangen::Man;
use clap_mangen::roff::{Roff, roman};
use std::fs::File;
use std::io;
use std::path::{Path, PathBuf};

/// A paragraph for each command: its name and a colon on the first line, and then its examples.
const EXAMPLES: &str = include_str!("../examples.txt");

/// Returns the examples for the command with the full name `path`, such as `axon user add`.
pub fn examples_of(path: &str) -> Option<&'static str> {
    let mut sections = EXAMPLES.split("\n\n").filter_map(|section| section.split_once(":\n"));
    let (_, examples) = sections.find(|(name, _)| *name == path)?;
    Some(examples)
}

/// Write the man pages to a directory
#[derive(Args)]
pub struct ManArgs {
    /// An existing directory
    directory: PathBuf,
}

impl ManArgs {
    pub fn run(self, root: Command) -> Result {
        // Building gives each subcommand its full name and the global options.
        let mut root = root.disable_help_subcommand(true);
        root.build();
        write_pages(&root, &self.directory).map_err(Failure::of_file(&self.directory))
    }
}

/// Writes the pages for `command` and all of its subcommands.
fn write_pages(command: &Command, directory: &Path) -> io::Result<()> {
    let page = Man::new(command.clone()).source(concat!("Axon ", env!("CARGO_PKG_VERSION")));
    let mut file = File::create(directory.join(page.get_filename()))?;
    page.render(&mut file)?;

    if let Some(examples) = examples_of(command.get_bin_name().unwrap_or("axon")) {
        // Between `nf` and `fi`, lines are not joined or wrapped.
        let mut section = Roff::new();
        section.control("SH", ["EXAMPLES"]).control("nf", []);
        for example in examples.lines() {
            section.text([roman(example.trim())]);
        }
        section.control("fi", []).to_writer(&mut file)?;
    }

    for subcommand in command.get_subcommands().filter(|command| !command.is_hide_set()) {
        write_pages(subcommand, directory)?;
    }
    Ok(())
}
