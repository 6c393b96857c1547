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

/// The texts of settings, by their flags.
pub(in crate::cli) type Texts = BTreeMap<&'static str, OsString>;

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
    /// The flags that a command line cannot have as well.
    conflicts: &'static [&'static str],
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
            conflicts: &[],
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
        Self { conflicts: flags, ..self }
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

    /// Returns the flag of a service, which has `prefix`. Its short help has only the common flags.
    pub(super) fn prefixed_arg(&self, prefix: &str, rename: impl Fn(&str) -> String) -> Arg {
        let prefixed = |flag: &str| format!("{prefix}{flag}");
        let heading = self.arg.get_help_heading().map(|group| format!("Axon: {group}"));

        let arg = self.arg.clone().id(prefixed(self.flag)).long(prefixed(self.flag));
        arg.conflicts_with_all(self.conflicts.iter().map(|flag| prefixed(flag)))
            .help_heading(heading.unwrap_or_default())
            .help(rename(&self.with_default(self.help[0].trim())))
            .long_help(rename(&self.with_default(&self.help())))
            .hide_short_help(!self.is_common)
    }

    fn arg_with(&self, help: &str) -> Arg {
        self.arg.clone().conflicts_with_all(self.conflicts).help(self.with_default(help))
    }

    fn with_default(&self, help: &str) -> String {
        let default = self.default.as_ref().map(|default| format!(" [default: {default}]"));
        help.trim_end_matches('.').to_owned() + &default.unwrap_or_default()
    }

    /// Checks that `text` is a value of this setting.
    pub(super) fn check(&self, text: &OsStr) -> Result<(), String> {
        (self.assign)(&mut ArgValues::default(), text)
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

/// Returns the texts of `settings` in `matches`, whose flags have `prefix`.
pub(super) fn texts_of(settings: &[&Setting], matches: &ArgMatches, prefix: &str) -> Texts {
    let given = settings.iter().filter_map(|Setting { flag, .. }| {
        // A repeated flag is the same as a comma-separated list.
        let texts: Vec<_> = matches.get_raw(&format!("{prefix}{flag}"))?.collect();
        Some((*flag, texts.join(OsStr::new(","))))
    });
    given.collect()
}

/// Reads `settings` from their sources. All of those override `defaults`.
pub(super) fn read(
    settings: &[&Setting],
    flags: &Texts,
    environment: Environment<'_>,
    defaults: &Texts,
) -> Result<ArgValues, String> {
    let with_defaults = || {
        let mut values = ArgValues::default();
        apply_overrides(&mut values, settings, defaults, &BTreeMap::new()).map(|()| values)
    };

    // The flags and the environment are applied twice: first to learn the name of the file, and
    // then to override its content.
    let mut values = with_defaults()?;
    apply_overrides(&mut values, settings, flags, environment)?;
    let Some(path) = &values.settings_file else { return Ok(values) };

    let mut values = read_file(with_defaults()?, settings, path)?;
    apply_overrides(&mut values, settings, flags, environment)?;
    Ok(values)
}

/// Applies the variable of each setting to `values`, and then its flag.
fn apply_overrides(
    values: &mut ArgValues,
    settings: &[&Setting],
    flags: &Texts,
    environment: Environment<'_>,
) -> Result<(), String> {
    for Setting { flag, assign, may_be_empty, .. } in settings {
        let variable = variable(flag);
        match environment.get(OsStr::new(&variable)) {
            Some(text) if !text.is_empty() => {
                assign(values, text).map_err(|error| format!("{variable}: {error}"))?;
            }
            Some(_) if !may_be_empty && !flags.contains_key(flag) => {
                return Err(format!("{variable} is empty: set a value, or unset it"));
            }
            _ => {}
        }

        if let Some(text) = flags.get(flag) {
            assign(values, text).map_err(|error| format!("--{flag}: {error}"))?;
        }
    }
    Ok(())
}

fn read_file(values: ArgValues, settings: &[&Setting], path: &Path) -> Result<ArgValues, String> {
    let invalid = |error: String| format!("invalid settings file {}: {error}", path.display());
    let bytes = std::fs::read(path).map_err(|error| invalid(error.to_string()))?;
    let text = decode_text(&bytes).map_err(|reason| invalid(format!("the file {reason}")))?;
    parse_file(values, settings, &text, path).map_err(invalid)
}

/// Applies `text`, which is the content of the settings file `file`, to `values`.
pub(super) fn parse_file(
    mut values: ArgValues,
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
pub(super) fn as_text(value: &Value) -> Result<String, String> {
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
