//! The settings of a service, whose flags and variables have prefixes of its own.
//!
//! They are translated on the way in, and their names in messages and help on the way out. So the
//! [table](super::table) and all checks know only Axon's names.

pub(in crate::cli) use super::sources::Texts;

use super::sources::{self, Setting};
use super::table::SETTINGS;
use super::{ArgsError, ServerSettings, access, run_settings, variables};
use axon_core::serve::Names;
use clap::{Arg, ArgMatches};
use std::collections::BTreeMap;
use std::ffi::OsString;

/// The settings that a service lacks: it has its own log, no launcher, and never runs `init`.
const PROGRAM_ONLY: [&str; 4] = ["log", "log-format", "launcher-token-file", "cluster-id"];

fn settings() -> Vec<&'static Setting> {
    SETTINGS.iter().filter(|setting| !PROGRAM_ONLY.contains(&setting.flag)).collect()
}

/// Returns the flags of a service.
pub(in crate::cli) fn args(names: &Names) -> Vec<Arg> {
    let rename = |help: &str| rename_settings(&names.in_help(help), names);
    settings().iter().map(|setting| setting.prefixed_arg(names.flag_prefix, rename)).collect()
}

/// Returns the texts of the [`args`] that are in `matches`.
pub(in crate::cli) fn flags_in(matches: &ArgMatches, names: &Names) -> Texts {
    sources::texts_of(&settings(), matches, names.flag_prefix)
}

/// Returns the flag and the text for a key of a configuration file.
pub(in crate::cli) fn entry(
    key: &str,
    value: &toml::Value,
) -> Result<(&'static str, OsString), String> {
    let setting = settings().into_iter().find(|setting| sources::key(setting.flag) == key);
    let setting = setting.ok_or_else(|| format!("unknown setting {key:?}"))?;

    let invalid = |reason| format!("{key}: {reason}");
    let text = OsString::from(sources::as_text(value).map_err(invalid)?);
    setting.check(&text).map_err(invalid)?;
    Ok((setting.flag, text))
}

/// Reads and validates the settings of a service. The error is one line.
pub(in crate::cli) fn read(
    flags: &Texts,
    defaults: &Texts,
    names: &Names,
) -> Result<ServerSettings, String> {
    reject_typos(names)?;
    let environment = &access::without_user_token(&environment(names));

    let values = sources::read(&settings(), flags, environment, defaults).map_err(ArgsError::Usage);
    values.and_then(|values| run_settings(&values, environment)).map_err(|error| {
        let (ArgsError::Usage(line) | ArgsError::Text(line)) = error;
        rename_settings(&names.in_message(&line), names)
    })
}

/// Rejects a variable with the prefix of `names` that resembles a setting. Ignoring it could leave the
/// node without its token or its archive.
pub(in crate::cli) fn reject_typos(names: &Names) -> Result<(), String> {
    let (own, axon) = (names.variable_prefix, Names::AXON.variable_prefix);
    let translated = std::env::vars_os().filter_map(|(name, value)| {
        Some((format!("{axon}{}", name.to_str()?.strip_prefix(own)?).into(), value))
    });

    // A service may have its own variables for what only the program has, such as the log.
    let mut known = variables();
    known.retain(|name| !PROGRAM_ONLY.map(sources::variable).contains(name));
    sources::reject_typos(&known, &translated.collect()).map_err(|line| line.replace(axon, own))
}

/// Returns the environment of this process, with the variables of settings under Axon's names.
pub(in crate::cli) fn environment(names: &Names) -> BTreeMap<OsString, OsString> {
    if names.variable_prefix == Names::AXON.variable_prefix {
        return std::env::vars_os().collect();
    }

    let given = variables().into_iter().filter_map(|name| {
        let value = std::env::var_os(own_variable(&name, names))?;
        Some((name.into(), value))
    });
    given.collect()
}

fn own_variable(name: &str, names: &Names) -> String {
    name.replacen(Names::AXON.variable_prefix, names.variable_prefix, 1)
}

/// Gives the flags and variables of settings in `text` their prefixes.
pub(in crate::cli) fn rename_settings(text: &str, names: &Names) -> String {
    let variables = variables();
    let is_in_word = |letter: char| letter.is_ascii_alphanumeric() || "-_/".contains(letter);
    let is_flag = |flag: &str| SETTINGS.iter().any(|setting| setting.flag == flag);

    // Each piece is a word, which may be empty, and the character after it.
    let pieces = text.split_inclusive(|letter| !is_in_word(letter)).map(|piece| {
        let word = piece.trim_end_matches(|letter| !is_in_word(letter));
        if word.strip_prefix("--").is_some_and(is_flag) {
            format!("--{}{}", names.flag_prefix, &piece["--".len()..])
        } else if variables.iter().any(|variable| variable == word) {
            own_variable(piece, names)
        } else {
            piece.to_owned()
        }
    });
    pieces.collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_whole_names_of_settings_get_a_prefix() {
        let names = Names { flag_prefix: "meta-", variable_prefix: "SHOP_", ..Names::AXON };
        let text = "--name: é (--listen), --names /x/--name AXON_NAME=a AXON_CONTEXT --yes";
        let renamed =
            "--meta-name: é (--meta-listen), --names /x/--name SHOP_NAME=a AXON_CONTEXT --yes";
        assert_eq!(rename_settings(text, &names), renamed);
        assert_eq!(rename_settings(text, &Names::AXON), text);
    }
}
