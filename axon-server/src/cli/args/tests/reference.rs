//! Generates `docs/settings.md` from the table of settings, and compares the table with the
//! library.

use crate::cli::args::sources::key;
use crate::cli::args::table::SETTINGS;
use axon_core::Config;
use axon_testkit::assert_current;

const INTRODUCTION: &str = "\
# Settings

<!-- Generated from axon-server/src/cli/args/table.rs. Do not edit. -->

This page lists the settings for `axon-server run`. `axon-server help run` prints the same list.

You can specify each setting in three ways. Flags override the environment, which overrides the file.

| Source | Example |
|---|---|
| Flag | `--history-bytes 4GiB` |
| Environment variable | `AXON_HISTORY_BYTES=4GiB` |
| Key in the `--config` TOML file | `history_bytes = \"4GiB\"` |

- A `SIZE` is a number of bytes with an optional unit: `4096`, `64KiB`, `8MiB`, `1GiB`. `KB`, `MB` and `GB` are powers of 1000.
- A `DURATION` has one or more numbers with units: `500ms`, `5s`, `1h30m`, `7d`.
- A flag that takes no value is off unless a default is shown. It also accepts `=true` and `=false`. In the environment or the
  file, use `true` or `false`.
- An empty variable counts as unset, but is an error for `--config`, tokens, secrets, certificates and the archive.
- An unknown variable is ignored, unless it differs from a known one by only a letter or two.
- A list is separated by commas or spaces; in the file it can also be an array.
- You can set `AXON_TOKEN` instead of using `--token-file`. The token itself cannot be passed as a flag or in the `--config` file.
";

fn reference() -> String {
    let mut lines = vec![INTRODUCTION.trim_end().to_owned()];
    let mut group = None;
    for setting in SETTINGS.iter() {
        let arg = setting.arg();
        if arg.is_hide_set() {
            continue;
        }

        let heading = arg.get_help_heading().unwrap_or_default().to_owned();
        if group.as_ref() != Some(&heading) {
            lines
                .push(format!("\n## {heading}\n\n| Flag | Default | Description |\n|---|---|---|"));
            group = Some(heading);
        }

        let is_switch = arg.is_require_equals_set();
        let value = match arg.get_value_names() {
            Some(names) if !is_switch => format!(" {}", names[0]),
            _ => String::new(),
        };
        let default = setting.default.as_ref().map(|text| format!("`{text}`")).unwrap_or_default();
        lines.push(format!("| `--{}{value}` | {default} | {} |", setting.flag, setting.help()));
    }
    lines.join("\n") + "\n"
}

#[test]
fn the_reference_of_settings_is_current() {
    assert_current("docs/settings.md", &reference());
}

#[test]
fn every_setting_of_the_library_has_a_flag() {
    /// Fields that the program derives: from `--join` and `--members`, `--advertise`,
    /// `--secret-file`, `--learner` and `--read-replica`, and its runtime. A server is never in
    /// memory, and belongs to no service.
    const DERIVED: [&str; 7] =
        ["in_memory", "promotion", "origin", "api_address", "secret", "runtime", "service_version"];
    /// Fields that tests and benchmarks set, and that no operator needs.
    const UNTUNED: [&str; 4] =
        ["log_cache_bytes", "checkpoint_interval", "gossip_interval", "disk_reserve_bytes"];

    // The flag has the name of the field, because the library's errors name the field.
    let has_flag = |field: &str| SETTINGS.iter().any(|setting| key(setting.flag) == field);
    let config = format!("{:#?}", Config::default());
    let fields: Vec<_> = config.lines().filter_map(|line| line.trim().split_once(": ")).collect();
    assert!(fields.iter().any(|(field, _)| *field == "key_bytes_max"), "{config}");

    let mut outer = "";
    for (field, value) in fields {
        if value.ends_with('{') {
            outer = field;
            continue;
        }

        let is_exempt = DERIVED.contains(&field) || UNTUNED.contains(&field);
        assert!(
            has_flag(field) || has_flag(&format!("{outer}_{field}")) || is_exempt,
            "`Config::{field}` has no flag: add one to axon-server/src/cli/args/table.rs"
        );
    }
}
