//! Reads settings from their three sources: flags override the environment, which overrides the
//! settings file.

use super::syntax::Syntax;
use super::values::ArgValues;
use crate::cli::input::{beside, parse_path};
use axon_core::serve::decode_text;
use clap::{Arg, ArgMatches, ValueHint, value_parser};
use std::collections::BTreeMap;
use std::ffi::{OsStr, OsString};
use std::path::Path;
use toml::{Spanned, Value};

/// The environment variables.
pub(super) type Environment<'a> = &'a BTreeMap<OsString, OsString>;

/// Parses the text of a setting, and stores it in its field.
type Assign = dyn Fn(&mut ArgValues, &OsStr) -> Result<(), String> + Send + Sync;

/// An entry of the [table](super::table).
pub(super) struct Setting {
    /// Without the leading dashes.
    pub(super) flag: &'static str,
    /// The lines of the help. The first is a summary.
    help: &'static [&'static str],
    pub(super) default: Option<String>,
    /// Whether the short help lists it.
    is_common: bool,
    /// Whether its variable may be empty, which then counts as unset.
    may_be_empty: bool,
    arg: Arg,
    assign: Box<Assign>,
}

impl Setting {
    pub(super) fn new<T: 'static>(
        group: &'static str,
        flag: &'static str,
        help: &'static [&'static str],
        Syntax { arg, parse, show }: Syntax<T>,
        field: fn(&mut ArgValues) -> &mut T,
    ) -> Self {
        Self {
            flag,
            help,
            default: show(field(&mut ArgValues::default())),
            is_common: false,
            may_be_empty: true,
            arg: arg.id(flag).long(flag).help_heading(group).value_parser(value_parser!(OsString)),
            assign: Box::new(move |values, text| {
                *field(values) = parse(text)?;
                values.given.insert(flag);
                Ok(())
            }),
        }
    }

    /// Lists the setting in the short help.
    pub(super) fn common(self) -> Self {
        Self { is_common: true, ..self }
    }

    /// Rejects an empty variable, for a setting without which the node would silently lack a
    /// protection.
    pub(super) fn never_empty(self) -> Self {
        Self { may_be_empty: false, ..self }
    }

    /// Omits the setting from the help of `run`.
    pub(super) fn hidden(self) -> Self {
        Self { arg: self.arg.hide(true), ..self }
    }

    /// Rejects a command line that also has one of `flags`.
    pub(super) fn conflicts_with(self, flags: &'static [&'static str]) -> Self {
        Self { arg: self.arg.conflicts_with_all(flags), ..self }
    }

    /// Returns the complete help, without the default.
    pub(super) fn help(&self) -> String {
        self.help.concat().trim().to_owned()
    }

    /// Returns the flag with its complete help.
    pub(super) fn arg(&self) -> Arg {
        self.arg_with(&self.help())
    }

    /// Returns the flag as the short help shows it.
    pub(super) fn short_arg(&self) -> Arg {
        self.arg_with(self.help[0].trim()).hide(!self.is_common)
    }

    fn arg_with(&self, help: &str) -> Arg {
        let default = self.default.as_ref().map(|default| format!(" [default: {default}]"));
        let help = help.trim_end_matches('.').to_owned() + &default.unwrap_or_default();
        self.arg.clone().help(help)
    }
}

/// Returns the key of `flag` in the settings file.
pub(super) fn key(flag: &str) -> String {
    flag.replace('-', "_")
}

/// Returns the environment variable of `flag`.
pub(super) fn variable(flag: &str) -> String {
    format!("AXON_{}", key(flag).to_uppercase())
}

/// Rejects a variable that is almost one of the `known` ones.
///
/// Others are ignored: `axon` and the launcher have variables of their own, and Kubernetes sets
/// some for a service named `axon`.
pub fn reject_typos(
    known: &[String],
    environment: &BTreeMap<OsString, OsString>,
) -> Result<(), String> {
    for name in environment.keys().filter_map(|name| name.to_str()) {
        if !name.starts_with("AXON_") || known.iter().any(|known| known == name) {
            continue;
        }

        // Two edits turn one short word into another, such as NODE into NAME.
        let is_short = name.len() <= "AXON_".len() + 5;
        let edits_max = if is_short { 1 } else { 2 };

        let edits = |known: &&String| strsim::damerau_levenshtein(known, name);
        let misspelt = known.iter().min_by_key(edits).filter(|closest| edits(closest) <= edits_max);
        let guessed = || known.iter().find(|known| stem(known) == stem(name));
        if let Some(meant) = misspelt.or_else(guessed) {
            return Err(format!("unknown variable {name} (did you mean {meant}?)"));
        }
    }
    Ok(())
}

/// Returns the name of a variable without a last word that only says what kind of value it has.
fn stem(name: &str) -> &str {
    let mut suffixes = ["_DIR", "_FILE", "_PATH", "_URL"].into_iter();
    suffixes.find_map(|suffix| name.strip_suffix(suffix)).unwrap_or(name)
}

/// Reads `settings`, all of which the parser of `flags` must have.
pub(super) fn read(
    settings: &[&Setting],
    flags: &ArgMatches,
    environment: Environment<'_>,
) -> Result<ArgValues, String> {
    // The flags and the environment are applied twice: first to learn the name of the file, and
    // then to override its content.
    let mut values = ArgValues::default();
    apply_overrides(&mut values, settings, flags, environment)?;
    let Some(path) = &values.settings_file else { return Ok(values) };

    let mut values = read_file(settings, path)?;
    apply_overrides(&mut values, settings, flags, environment)?;
    Ok(values)
}

/// Applies the variable of each setting to `values`, and then its flag.
fn apply_overrides(
    values: &mut ArgValues,
    settings: &[&Setting],
    flags: &ArgMatches,
    environment: Environment<'_>,
) -> Result<(), String> {
    for Setting { flag, assign, may_be_empty, .. } in settings {
        let variable = variable(flag);
        match environment.get(OsStr::new(&variable)) {
            Some(text) if !text.is_empty() => {
                assign(values, text).map_err(|error| format!("{variable}: {error}"))?;
            }
            Some(_) if !may_be_empty && flags.get_raw(flag).is_none() => {
                return Err(format!("{variable} is empty: set a value, or unset it"));
            }
            _ => {}
        }

        // A repeated flag is the same as a comma-separated list.
        if let Some(texts) = flags.get_raw(flag) {
            let text = texts.collect::<Vec<_>>().join(OsStr::new(","));
            assign(values, &text).map_err(|error| format!("--{flag}: {error}"))?;
        }
    }
    Ok(())
}

fn read_file(settings: &[&Setting], path: &Path) -> Result<ArgValues, String> {
    let invalid = |error: String| format!("invalid settings file {}: {error}", path.display());
    let bytes = std::fs::read(path).map_err(|error| invalid(error.to_string()))?;
    let text = decode_text(&bytes).map_err(|reason| invalid(format!("the file {reason}")))?;
    parse_file(settings, &text, path).map_err(invalid)
}

/// Parses `text`, which is the content of the settings file `file`.
pub(super) fn parse_file(
    settings: &[&Setting],
    text: &str,
    file: &Path,
) -> Result<ArgValues, String> {
    let error_at = |offset: usize, error: &str| {
        let line = 1 + text.bytes().take(offset).filter(|byte| *byte == b'\n').count();
        format!("line {line}: {}", error.replace('\n', " "))
    };
    let table: BTreeMap<Spanned<String>, Value> = toml::from_str(text)
        .map_err(|error| error_at(error.span().map_or(0, |span| span.start), error.message()))?;

    let mut values = ArgValues::default();
    for (name, value) in &table {
        let offset = name.span().start;
        let name = name.get_ref();
        assign_key(&mut values, settings, name, value, file)
            .map_err(|error| error_at(offset, &error))?;
    }
    Ok(values)
}

/// Applies one key of a settings file to `values`.
fn assign_key(
    values: &mut ArgValues,
    settings: &[&Setting],
    name: &str,
    value: &Value,
    file: &Path,
) -> Result<(), String> {
    // A settings file cannot name another one.
    let mut allowed = settings.iter().filter(|setting| setting.flag != "config");
    let Some(setting) = allowed.find(|setting| key(setting.flag) == name) else {
        return Err(format!("unknown setting {name:?}"));
    };

    let invalid = |error: String| format!("{name}: {error}");
    let text = as_text(value).map_err(invalid)?;
    let is_path = setting.arg.get_value_hint() == ValueHint::AnyPath;
    let is_url = text.contains("://") || text.starts_with("s3:");
    let text = if is_path && !is_url {
        parse_path(text).and_then(|path| beside(file, &path)).map_err(invalid)?.into_os_string()
    } else {
        text.into()
    };
    (setting.assign)(values, &text).map_err(invalid)
}

/// Returns a TOML value as a flag would have it.
fn as_text(value: &Value) -> Result<String, String> {
    match value {
        Value::String(text) => Ok(text.clone()),
        Value::Integer(number) => Ok(number.to_string()),
        Value::Boolean(on) => Ok(on.to_string()),
        Value::Array(items) => {
            Ok(items.iter().map(as_text).collect::<Result<Vec<_>, _>>()?.join(","))
        }
        other => Err(format!("unexpected {}", other.type_str())),
    }
}
