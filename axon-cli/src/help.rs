//! Makes the help of each command: a summary, examples, arguments, details.

use crate::commands::Cli;
use clap::{Command, CommandFactory};

/// Paragraphs that begin with the command whose examples they have.
const EXAMPLES: &str = include_str!("examples.txt");

/// Returns the parser of the command line.
pub fn parser() -> Command {
    let mut root = arrange(Cli::command().max_term_width(110), "axon");
    // Copies the global options to the commands.
    root.build();
    root.mut_subcommands(hide_global_options)
}

fn hide_global_options(command: Command) -> Command {
    command
        .mut_args(|it| if it.is_global_set() { it.hide(true) } else { it })
        .mut_subcommands(hide_global_options)
}

fn arrange(command: Command, path: &str) -> Command {
    let mut sections = EXAMPLES.split("\n\n").filter_map(|section| section.split_once(":\n"));
    let Some((_, examples)) = sections.find(|(name, _)| *name == path) else { return command };
    let heading = command.get_styles().get_header();
    // The text of a template is not wrapped, so that examples can be copied. They cannot have braces.
    let examples = format!("{heading}Examples:{heading:#}\n{}", examples.trim_end());
    let template =
        ["{about}", &examples, "{usage-heading} {usage}", "{all-args}{after-help}"].join("\n\n");
    let description = command.get_long_about().map(ToString::to_string).unwrap_or_default();
    let command = match description.split_once("\n\n") {
        Some((_, details)) => command.after_help(details.to_owned()),
        None => command,
    };
    (command.long_about(None).help_template(template)).mut_subcommands(|it| {
        let path = format!("{path} {}", it.get_name());
        arrange(it, &path)
    })
}
