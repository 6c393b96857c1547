//! How the values of settings are written. Flags, variables and the settings file use the same
//! syntax.

use super::values::LogFormat;
use crate::cli::input::{self, parse_path, split_list};
use crate::net::parse_network;
use crate::net::tls::TlsVersion;
use crate::service::ClientAuth;
use crate::wire::{HostPort, parse_host};
use bytesize::{GIB, KIB, MIB};
use clap::{Arg, ArgAction, ValueHint};
use ipnet::IpNet;
use std::ffi::OsStr;
use std::fmt::Display;
use std::path::PathBuf;
use std::str::FromStr;
use std::time::Duration;

const SIZE_UNITS: [(&str, u64); 4] = [("GiB", GIB), ("MiB", MIB), ("KiB", KIB), ("", 1)];
/// In milliseconds.
const TIME_UNITS: [(&str, u64); 5] =
    [("d", 86_400_000), ("h", 3_600_000), ("m", 60_000), ("s", 1_000), ("ms", 1)];

/// The syntax of a value of type `T`.
pub(super) struct Syntax<T> {
    /// How the flag takes its value.
    pub(super) arg: Arg,
    pub(super) parse: fn(&OsStr) -> Result<T, String>,
    /// Formats a default for the help; `None` shows no default.
    pub(super) show: fn(&T) -> Option<String>,
}

/// Returns a flag that takes one value, which the help shows as `placeholder`.
fn takes(placeholder: &'static str) -> Arg {
    Arg::default().value_name(placeholder)
}

fn from_str<T: FromStr<Err: Display>>(text: &OsStr) -> Result<T, String> {
    text.to_string_lossy().trim().parse().map_err(|error: T::Err| error.to_string())
}

/// A value with its own parser, and a default.
pub(super) fn text<T: FromStr<Err: Display> + Display>(placeholder: &'static str) -> Syntax<T> {
    Syntax { arg: takes(placeholder), parse: from_str, show: |value| Some(value.to_string()) }
}

/// A value with its own parser, and no default.
pub(super) fn optional<T: FromStr<Err: Display>>(placeholder: &'static str) -> Syntax<Option<T>> {
    Syntax { arg: takes(placeholder), parse: |text| from_str(text).map(Some), show: |_| None }
}

/// A path, which need not be UTF-8.
pub(super) fn path(placeholder: &'static str) -> Syntax<Option<PathBuf>> {
    let arg = takes(placeholder).value_hint(ValueHint::AnyPath);
    Syntax { arg, parse: |text| parse_path(text).map(Some), show: |_| None }
}

/// A URL, or the path of a directory.
pub(super) fn location() -> Syntax<Option<String>> {
    Syntax { arg: takes("URL").value_hint(ValueHint::AnyPath), ..optional("URL") }
}

/// Comma-separated addresses. The flag may be repeated.
pub(super) fn addresses() -> Syntax<Vec<HostPort>> {
    Syntax {
        arg: takes("HOST:PORT,...").action(ArgAction::Append),
        parse: |text| split_list(&text.to_string_lossy()).map(str::parse).collect(),
        show: |_| None,
    }
}

/// Comma-separated hosts without ports. The flag may be repeated.
pub(super) fn hosts() -> Syntax<Vec<String>> {
    let parse = |text: &OsStr| split_list(&text.to_string_lossy()).map(parse_host).collect();
    Syntax { arg: takes("HOST,...").action(ArgAction::Append), parse, show: |_| None }
}

/// Comma-separated networks or single addresses. The flag may be repeated.
pub(super) fn networks() -> Syntax<Vec<IpNet>> {
    let parse = |text: &OsStr| split_list(&text.to_string_lossy()).map(parse_network).collect();
    Syntax { arg: takes("NETWORK,...").action(ArgAction::Append), parse, show: |_| None }
}

/// A number of bytes, with or without a unit.
pub(super) fn size<T: Copy + TryFrom<u64> + TryInto<u64>>() -> Syntax<T> {
    Syntax {
        arg: takes("SIZE"),
        parse: parse_size,
        show: |&bytes| bytes.try_into().ok().map(format_size),
    }
}

/// A [`size`] without a default.
pub(super) fn optional_size() -> Syntax<Option<usize>> {
    Syntax { arg: takes("SIZE"), parse: |text| parse_size(text).map(Some), show: |_| None }
}

fn parse_size<T: TryFrom<u64>>(text: &OsStr) -> Result<T, String> {
    let text = text.to_string_lossy();
    let invalid = |reason| format!("{text:?} is not a size: {reason}");
    T::try_from(input::parse_size(&text).map_err(invalid)?).map_err(|_| invalid("it is too large"))
}

/// Formats a size as a flag takes it: exactly, with the largest unit that divides it.
#[must_use]
pub fn format_size(bytes: u64) -> String {
    with_unit(bytes, &SIZE_UNITS)
}

/// Numbers with units, such as `1h30m`.
pub(super) fn duration() -> Syntax<Duration> {
    Syntax {
        arg: takes("DURATION"),
        parse: |text| parse_duration(&text.to_string_lossy()),
        show: |duration| Some(format_duration(*duration)),
    }
}

/// A [`duration`] without a default.
pub(super) fn optional_duration() -> Syntax<Option<Duration>> {
    let parse = |text: &OsStr| parse_duration(&text.to_string_lossy()).map(Some);
    Syntax { arg: takes("DURATION"), parse, show: |_| None }
}

pub(super) fn parse_duration(text: &str) -> Result<Duration, String> {
    let parsed = axon_core::serve::parse_duration(text);
    parsed.map_err(|reason| format!("{text:?} is not a duration: {reason}"))
}

pub(super) fn format_duration(duration: Duration) -> String {
    with_unit(duration.as_millis() as u64, &TIME_UNITS)
}

/// Formats `number` exactly, with the largest unit that divides it.
fn with_unit(number: u64, units: &[(&str, u64)]) -> String {
    let unit = units.iter().find(|(_, unit)| number.is_multiple_of(*unit));
    let (name, unit) = unit.expect("the last unit is 1");
    format!("{}{name}", number / unit)
}

/// A type with a few named values.
pub(super) trait Choice: Copy + PartialEq + 'static {
    const NAMES: &[(&str, Self)];
}

impl Choice for bool {
    const NAMES: &[(&str, Self)] = &[("true", true), ("false", false)];
}

impl Choice for TlsVersion {
    const NAMES: &[(&str, Self)] = &[("1.3", Self::V1_3), ("1.2", Self::V1_2)];
}

impl Choice for ClientAuth {
    const NAMES: &[(&str, Self)] = &[("required", Self::Required), ("optional", Self::Optional)];
}

impl Choice for LogFormat {
    const NAMES: &[(&str, Self)] = &[("text", Self::Text), ("json", Self::Json)];
}

/// One of the names of a [`Choice`].
pub(super) fn choice<T: Choice>(placeholder: &'static str) -> Syntax<T> {
    let show = |value: &T| {
        let (name, _) = T::NAMES.iter().find(|(_, named)| named == value)?;
        Some((*name).to_owned())
    };
    Syntax { arg: takes(placeholder), parse: parse_choice, show }
}

/// A [`choice`] that needs another setting. It shows no default, which would be invalid alone.
pub(super) fn dependent_choice<T: Choice>(placeholder: &'static str) -> Syntax<T> {
    Syntax { arg: takes(placeholder), parse: parse_choice, show: |_| None }
}

fn parse_choice<T: Choice>(text: &OsStr) -> Result<T, String> {
    let text = text.to_string_lossy();
    let is_named = |name: &str| text.trim().eq_ignore_ascii_case(name);
    if let Some((_, value)) = T::NAMES.iter().find(|(name, _)| is_named(name)) {
        return Ok(*value);
    }

    let names: Vec<_> = T::NAMES.iter().map(|(name, _)| *name).collect();
    Err(format!("{text:?} is not one of {}", names.join(", ")))
}

/// A flag without a value, or with `=true` or `=false`.
pub(super) fn switch() -> Syntax<bool> {
    let Syntax { arg, parse, .. } = choice("BOOL");
    let arg = arg.num_args(0..=1).require_equals(true).default_missing_value("true");
    Syntax { arg, parse, show: |on| on.then(|| "true".into()) }
}
