//! Makes the help of each command: a summary, examples, arguments, details. Adds the aliases.

use crate::commands::{Cli, GROUPS, examples_of};
use crate::failure::FailureCode;
use axon_core::serve::Names;
use axon_server::cli::input::without_values;
use clap::error::ErrorKind;
use clap::{ArgMatches, Command, CommandFactory};
use std::ffi::OsString;
use std::fmt::Write as _;
use std::io::{self, Write as _};

/// The name and the summary of a command that has a parser of its own.
pub type OtherCommand = (&'static str, &'static str);

/// Parses the command line, or else prints the help or an error, and exits. The help lists the
/// `others` as well.
pub fn parse_or_exit(mut arguments: Vec<OsString>, others: &[OtherCommand]) -> ArgMatches {
    arguments.insert(0, Names::AXON.client.into());
    let error = match parser(others).try_get_matches_from(&arguments) {
        Ok(matches) => return matches,
        Err(error) => without_values(error),
    };

    // `axon put key "$value"` must not succeed without storing a value that begins with -h.
    if error.kind() == ErrorKind::DisplayHelp && may_be_operand(&arguments) {
        eprintln!(
            "{}\nNothing was done. To pass a value that begins with a dash, put -- first.",
            Names::current().in_help(&error.to_string())
        );
        std::process::exit(FailureCode::Usage.code().into());
    }
    exit(&error)
}

/// Prints `error`, which may be the help, with the name that the command has in this program.
fn exit(error: &clap::Error) -> ! {
    let names = Names::current();
    if names.client == Names::AXON.client || error.kind() == ErrorKind::DisplayVersion {
        error.exit();
    }

    let text = names.in_help(&error.to_string());
    let _ = if error.use_stderr() {
        io::stderr().write_all(text.as_bytes())
    } else {
        io::stdout().write_all(text.as_bytes())
    };
    std::process::exit(error.exit_code())
}

/// Reports whether the help flag in `arguments` is among the operands of a command.
fn may_be_operand(arguments: &[OsString]) -> bool {
    let is_help = |word: &OsString| word == "--help" || word.as_encoded_bytes().starts_with(b"-h");
    let Some(at) = arguments.iter().position(is_help) else { return false };

    let lenient = with_aliases(Cli::command()).ignore_errors(true);
    let Ok(matches) = lenient.clone().try_get_matches_from(&arguments[..at]) else { return false };

    let (mut command, mut matches) = (&lenient, &matches);
    while let Some((name, inner)) = matches.subcommand()
        && let Some(subcommand) = command.find_subcommand(name)
    {
        (command, matches) = (subcommand, inner);
    }

    let is_followed = at + 1 < arguments.len();
    command.get_positionals().any(|operand| {
        let source = matches.value_source(operand.get_id().as_str());
        is_followed || source == Some(clap::parser::ValueSource::CommandLine)
    })
}

/// Returns the parser of the command line.
pub fn parser(others: &[OtherCommand]) -> Command {
    let mut root = with_aliases(Cli::command()).max_term_width(110);
    if Names::current().client != Names::AXON.client {
        // The script would be for `axon`.
        root = root.mut_subcommand("completion", |completion| completion.hide(true));
    }
    let mut root = arrange(root, "axon", others);

    // Building copies the global options to the subcommands, whose help should not repeat them.
    root.build();
    root.mut_subcommands(hide_global_options)
}

/// Lets `command` and its subcommands be called by the names that other tools have for them.
fn with_aliases(command: Command) -> Command {
    let aliases: &[&str] = match command.get_name() {
        "put" => &["set"],
        "ls" => &["list"],
        "rm" => &["remove", "delete", "del"],
        "remove" => &["rm", "delete", "del"],
        _ => &[],
    };
    command.aliases(aliases).mut_subcommands(with_aliases)
}

fn hide_global_options(command: Command) -> Command {
    command
        .mut_args(|arg| if arg.is_global_set() { arg.hide(true) } else { arg })
        .mut_subcommands(hide_global_options)
}

/// Lays out the help of `command` and its subcommands.
///
/// `path` is its full name, such as `axon user`.
fn arrange(mut command: Command, path: &str, others: &[OtherCommand]) -> Command {
    let Some(examples) = examples_of(path) else { return command };

    // The examples are part of the template, whose text is not wrapped, so that they can be copied.
    // They cannot contain braces.
    let heading = command.get_styles().get_header();
    let examples = format!("{heading}Examples:{heading:#}\n{}", examples.trim_end());
    let arguments = if path == "axon" { grouped(&command, others) } else { "{all-args}".into() };
    let template = format!(
        "{{about}}\n\n{examples}\n\n{{usage-heading}} {{usage}}\n\n{arguments}{{after-help}}"
    );

    // Only the first paragraph of the description stays at the top.
    let description = command.get_long_about().map(ToString::to_string).unwrap_or_default();
    if let Some((_summary, details)) = description.split_once("\n\n") {
        command = command.after_help(details.to_owned());
    }

    command.long_about(None).help_template(template).mut_subcommands(|subcommand| {
        let path = format!("{path} {}", subcommand.get_name());
        arrange(subcommand, &path, &[])
    })
}

/// Returns the template for the commands and the options of `root`. clap has no groups of commands.
fn grouped(root: &Command, others: &[OtherCommand]) -> String {
    let heading = root.get_styles().get_header();
    let literal = root.get_styles().get_literal();
    let shown = || root.get_subcommands().filter(|command| !command.is_hide_set());
    let names = shown().map(Command::get_name).chain(others.iter().map(|(name, _)| *name));
    let width = names.map(str::len).max().unwrap_or_default();

    let own = shown().map(|command| {
        (command.get_name(), command.get_about().map(ToString::to_string).unwrap_or_default())
    });
    let commands = own.chain(others.iter().map(|(name, about)| (*name, (*about).to_owned())));
    let groups =
        [&GROUPS[..], &Vec::from_iter(others.first().map(|(first, _)| ("Nodes", *first)))].concat();

    let mut text = String::new();
    for (name, about) in commands {
        if let Some((title, _)) = groups.iter().find(|(_, first)| *first == name) {
            writeln!(text, "\n{heading}{title}:{heading:#}").expect("writing to a string succeeds");
        }

        writeln!(text, "  {literal}{name:width$}{literal:#}  {about}")
            .expect("writing to a string succeeds");
    }
    format!("{}\n{heading}Global options:{heading:#}\n{{options}}", text.trim_start())
}
