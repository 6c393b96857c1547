//! Makes the help of each command: a summary, examples, arguments, details.

use crate::commands::Cli;
use clap::{Command, CommandFactory};

/// A paragraph for each command: its name and a colon on the first line, and then its examples.
const EXAMPLES: &str = include_str!("examples.txt");

/// Returns the parser of the command line.
pub fn parser() -> Command {
    let mut root = arrange(Cli::command().max_term_width(110), "axon");

    // Building copies the global options to the subcommands, whose help should not repeat them.
    root.build();
    root.mut_subcommands(hide_global_options)
}

fn hide_global_options(command: Command) -> Command {
    command
        .mut_args(|arg| if arg.is_global_set() { arg.hide(true) } else { arg })
        .mut_subcommands(hide_global_options)
}

/// Lays out the help of `command` and its subcommands.
///
/// `path` is its full name, such as `axon user`.
fn arrange(mut command: Command, path: &str) -> Command {
    let Some(examples) = examples_of(path) else { return command };

    // The examples are part of the template, whose text is not wrapped, so that they can be copied.
    // They cannot contain braces.
    let heading = command.get_styles().get_header();
    let examples = format!("{heading}Examples:{heading:#}\n{}", examples.trim_end());
    let template =
        ["{about}", &examples, "{usage-heading} {usage}", "{all-args}{after-help}"].join("\n\n");

    // Only the first paragraph of the description stays at the top.
    let description = command.get_long_about().map(ToString::to_string).unwrap_or_default();
    if let Some((_summary, details)) = description.split_once("\n\n") {
        command = command.after_help(details.to_owned());
    }

    command.long_about(None).help_template(template).mut_subcommands(|subcommand| {
        let path = format!("{path} {}", subcommand.get_name());
        arrange(subcommand, &path)
    })
}

fn examples_of(path: &str) -> Option<&'static str> {
    let mut sections = EXAMPLES.split("\n\n").filter_map(|section| section.split_once(":\n"));
    let (_, examples) = sections.find(|(name, _)| *name == path)?;
    Some(examples)
}
