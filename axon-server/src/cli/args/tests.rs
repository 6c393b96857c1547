//! Tests how flags, environment and file are combined, and the one line of each error.

#![allow(clippy::unwrap_used, reason = "tests")]

mod inputs;
mod reference;
mod standalone;

use super::*;
use crate::BearerToken;
use axon_core::config::{History, Origin, Secret};
use proptest::prelude::*;
use std::fs;
use std::io::Write;
use std::os::unix::fs::PermissionsExt;
use std::path::Path;
use std::time::Duration;

/// A valid secret and a valid token.
const RANDOM: &str = "86a3f7d0c1e95b24d1e0937ab5c2f846";

fn parse_with(flags: &[&str], environment: &[(&str, &str)]) -> Result<ServerCommand, ArgsError> {
    let variables = environment.iter().map(|(name, value)| (name.into(), value.into()));
    parse([&["axon-server"], flags].concat(), &variables.collect())
}

fn run(flags: &[&str]) -> ServerSettings {
    let flags = [&["--name", "n1", "--data-dir", "/d"], flags].concat();
    match parse_with(&flags, &[]) {
        Ok(ServerCommand::Run(settings)) => settings,
        other => panic!("{other:?}"),
    }
}

fn line(flags: &[&str], environment: &[(&str, &str)]) -> String {
    match parse_with(flags, environment) {
        Err(ArgsError::Usage(line)) => {
            assert!(!line.contains('\n'), "more than one line: {line}");
            line
        }
        other => panic!("{other:?}"),
    }
}

#[test]
fn run_is_the_default_command() {
    let settings = run(&[]);
    let config = settings.config(9000);
    assert_eq!(settings.listen.to_string(), "127.0.0.1:9000");
    assert_eq!(config.listen.as_deref(), Some("127.0.0.1:9001"));
    assert_eq!(config.api_address, "127.0.0.1:9000");
    assert_eq!(config.advertise, None);
    assert_eq!(config.origin, Origin::Resume);

    let explicit = parse_with(&["run", "--name", "n1", "--data-dir", "/d"], &[]);
    assert!(matches!(explicit, Ok(ServerCommand::Run(_))));
}

#[test]
fn flags_override_the_environment_which_overrides_the_file() {
    let mut file = tempfile::NamedTempFile::new().unwrap();
    writeln!(file, "name = \"file\"\nlisten = \"127.0.0.1:1000\"\nrequest_timeout = \"1s\"")
        .unwrap();
    writeln!(file, "join = [\"a:1\", \"b:2\"]\nconnections_max = 7\nlog_format = \"json\"")
        .unwrap();
    let path = file.path().to_str().unwrap();

    let environment =
        [("AXON_NAME", "env"), ("AXON_LISTEN", "127.0.0.1:2000"), ("AXON_DATA_DIR", "/env")];
    let given = parse_with(&["--config", path, "--name", "flag"], &environment);
    let Ok(ServerCommand::Run(settings)) = given else { panic!("{given:?}") };
    assert_eq!(settings.options.name, "flag");
    assert_eq!(settings.listen.port, 2000);
    assert_eq!(settings.options.connections_max.get(), 7);
    assert_eq!(settings.log_format, LogFormat::Json);

    let config = settings.config(2000);
    assert_eq!(config.data_dir.as_deref(), Some(Path::new("/env")));
    assert_eq!(config.request_timeout, Duration::from_secs(1));
    assert_eq!(config.origin, Origin::Join(vec!["a:1".into(), "b:2".into()]));
}

#[test]
fn the_environment_can_name_the_file_and_has_lists_with_commas() {
    let mut file = tempfile::NamedTempFile::new().unwrap();
    writeln!(file, "name = \"n1\"\ndata_dir = \"/d\"").unwrap();
    let path = file.path().to_str().unwrap();
    let environment = [("AXON_CONFIG", path), ("AXON_JOIN", "a:1,b:2"), ("AXON_LOG", "")];
    let given = parse_with(&[], &environment);
    let Ok(ServerCommand::Run(settings)) = given else { panic!("{given:?}") };
    assert_eq!(settings.config(1).origin, Origin::Join(vec!["a:1".into(), "b:2".into()]));
    assert_eq!(settings.log, "info", "an empty variable is ignored");
}

#[test]
fn the_list_of_members_need_not_include_the_replica() {
    let run = ["run", "--name", "n1", "--data-dir", "/d", "--listen", "127.0.0.1:2000"];
    let listed =
        |members: &'static str| parse_with(&[&run[..], &["--members", members]].concat(), &[]);

    let given = listed("127.0.0.1:2001,b:2001");
    let Ok(ServerCommand::Run(settings)) = given else { panic!("{given:?}") };
    let members = vec!["127.0.0.1:2001".into(), "b:2001".into()];
    assert_eq!(settings.config(2000).origin, Origin::Members(members));

    assert!(listed("a:2001,b:2001").is_ok());
}

#[test]
fn only_init_accepts_a_cluster_id() {
    let id = "00112233445566778899aabbccddeeff";
    let given = parse_with(
        &["init", "--name", "n1", "--data-dir", "/d", "--cluster-id", id, "--join", "a:1"],
        &[],
    );
    let Ok(ServerCommand::Init(settings)) = given else { panic!("{given:?}") };
    assert_eq!(settings.config(9000).origin, Origin::Init(Some(id.parse().unwrap())));
    assert!(line(&["--cluster-id", id], &[]).contains("option of `init`"));

    let from_environment = [("AXON_CLUSTER_ID", id), ("AXON_NAME", "n1"), ("AXON_DATA_DIR", "/d")];
    let given = parse_with(&["run"], &from_environment);
    let Ok(ServerCommand::Run(settings)) = given else { panic!("{given:?}") };
    assert_eq!(settings.config(9000).origin, Origin::Resume);
}

#[test]
fn history_has_limits_or_is_disabled() {
    let mib = 1 << 20;
    let kept = |flags: &[&str]| run(flags).config(9000).history;
    let keep = |bytes, age| History::Keep { bytes, age };
    let hour = Duration::from_hours(1);
    assert_eq!(kept(&[]), keep(1024 * mib, 24 * hour));
    assert_eq!(kept(&["--history-bytes", "1048576"]), keep(mib, 24 * hour));
    assert_eq!(kept(&["--history-age", "1h"]), keep(1024 * mib, hour));
    assert_eq!(kept(&["--history-age", "0s"]), keep(1024 * mib, Duration::ZERO));

    let mut file = tempfile::NamedTempFile::new().unwrap();
    writeln!(file, "history_age = \"1h\"\nname = \"n1\"\ndata_dir = \"/d\"").unwrap();
    let path = file.path().to_str().unwrap();
    let given = |environment: &[(&str, &str)]| match parse_with(&["--config", path], environment) {
        Ok(ServerCommand::Run(settings)) => settings.config(9000).history,
        other => panic!("{other:?}"),
    };
    assert_eq!(given(&[]), keep(1024 * mib, hour));
    let environment = [("AXON_HISTORY_AGE", "90s")];
    assert_eq!(given(&environment), keep(1024 * mib, Duration::from_secs(90)));
}

#[test]
fn disk_limits_come_from_any_source() {
    let given = |flags: &[&str], environment: &[(&str, &str)]| match parse_with(
        &[&["--name", "n1", "--data-dir", "/d"], flags].concat(),
        environment,
    ) {
        Ok(ServerCommand::Run(settings)) => {
            let config = settings.config(9000);
            (config.disk_low_bytes, config.sync_p99_max)
        }
        other => panic!("{other:?}"),
    };

    let mib = 1 << 20;
    let millis = Duration::from_millis;
    assert_eq!(given(&[], &[]), (512 * mib, millis(500)));
    let flags = ["--disk-low-bytes", "2097152"];
    let environment = [("AXON_DISK_LOW_BYTES", "1048576"), ("AXON_SYNC_P99_MAX", "1s")];
    assert_eq!(given(&flags, &environment), (2 * mib, millis(1_000)));

    let mut file = tempfile::NamedTempFile::new().unwrap();
    writeln!(file, "disk_low_bytes = 1048576\nsync_p99_max = \"2s\"").unwrap();
    let path = file.path().to_str().unwrap();
    assert_eq!(given(&["--config", path], &[]), (mib, millis(2_000)));
}

#[test]
fn integrity_checks_are_configurable() {
    let given = |flags: &[&str], environment: &[(&str, &str)]| match parse_with(
        &[&["--name", "n1", "--data-dir", "/d"], flags].concat(),
        environment,
    ) {
        Ok(ServerCommand::Run(settings)) => {
            let config = settings.config(9000);
            let scrub = (config.scrub_interval, config.scrub_bytes_per_second);
            (config.compare_revisions, config.scrub_bytes_max, scrub)
        }
        other => panic!("{other:?}"),
    };

    let hours = Duration::from_hours;
    assert_eq!(given(&[], &[]), (10_000, 64 << 20, (hours(24), 8 << 20)));
    let flags = ["--compare-revisions", "0", "--scrub-bytes-per-second", "65536"];
    let environment = [("AXON_SCRUB_INTERVAL", "1h"), ("AXON_COMPARE_REVISIONS", "7")];
    assert_eq!(given(&flags, &environment), (0, 64 << 20, (hours(1), 64 << 10)));
    assert_eq!(given(&["--scrub-bytes-max", "0"], &[]).1, 0);
}

#[test]
fn advertise_determines_both_advertised_addresses() {
    let advertised = |flags: &[&str]| {
        let settings = run(flags);
        let config = settings.config(settings.listen.port);
        (config.api_address, config.advertise.unwrap_or_default())
    };
    let pair = |api: &str, peer: &str| (api.to_owned(), peer.to_owned());

    let secret = file(RANDOM, 0o600);
    let secret = secret.path().to_str().unwrap();
    let wild = ["--listen", "0.0.0.0:9000", "--insecure", "--secret-file", secret];
    assert_eq!(advertised(&[&wild[..], &["--advertise", "h"]].concat()), pair("h:9000", "h:9001"));
    assert_eq!(advertised(&[&wild[..], &["--advertise", "h:80"]].concat()), pair("h:80", "h:81"));
    assert_eq!(advertised(&["--advertise", "[::1]"]), pair("[::1]:9000", "[::1]:9001"));
    let both = ["--advertise", "h:80", "--peer-advertise", "p:7"];
    assert_eq!(advertised(&both), pair("h:80", "p:7"));
    assert_eq!(advertised(&["--peer-listen", "127.0.0.1:7"]), pair("127.0.0.1:9000", ""));
}

/// Creates a file with `content` and `mode`.
fn file(content: &str, mode: u32) -> tempfile::NamedTempFile {
    let mut file = tempfile::NamedTempFile::new().unwrap();
    file.write_all(content.as_bytes()).unwrap();
    fs::set_permissions(file.path(), fs::Permissions::from_mode(mode)).unwrap();
    file
}

#[test]
fn a_secret_and_a_token_from_files_allow_other_machines() {
    let long = RANDOM;
    let wanted = Secret::new(long).ok();
    for content in [long.to_owned(), format!("{long}\n"), format!("{long}\r\n")] {
        let files = [0o600, 0o400].map(|mode| file(&content, mode));
        let [secret, token] = files.each_ref().map(|file| file.path().to_str().unwrap());

        let flags = ["--secret-file", secret, "--token-file", token, "--listen", "10.0.0.1:9000"];
        let settings = run(&flags);
        assert_eq!(settings.config(9000).secret, wanted, "{content:?}");
        assert_eq!(settings.options.token, BearerToken::new(long), "{content:?}");
        assert!(!format!("{settings:?}").contains(long), "{settings:?}");

        let text = format!("name = \"n1\"\ndata_dir = \"/d\"\ntoken_file = {token:?}\n");
        let toml = file(&text, 0o644);
        let environment = [("AXON_SECRET_FILE", secret)];
        let given = parse_with(&["--config", toml.path().to_str().unwrap()], &environment);
        let Ok(ServerCommand::Run(settings)) = given else { panic!("{given:?}") };
        assert_eq!(settings.config(9000).secret, wanted);
        assert_eq!(settings.options.token, BearerToken::new(long));

        // `init` ignores both, so the files may be missing.
        let elsewhere = ["init", "--name", "n1", "--data-dir", "/d", "--secret-file", "/nowhere"];
        assert!(matches!(parse_with(&elsewhere, &[]), Ok(ServerCommand::Init(_))));
    }

    let two_lines = format!("{long}\naccept: {}\n", long.to_uppercase());
    let both = file(&two_lines, 0o600);
    let settings = run(&["--secret-file", both.path().to_str().unwrap()]);
    assert_eq!(settings.config(9000).secret, Secret::new(two_lines).ok());
}

#[test]
fn the_token_of_a_user_never_becomes_that_of_a_node() {
    let of_user = crate::auth::guard::random_user_token();
    let environment = [("AXON_TOKEN", of_user.as_str())];
    for flags in [&["--name", "n1", "--data-dir", "/d"][..], &[]] {
        let given = parse_with(flags, &environment);
        let Ok(ServerCommand::Run(settings)) = given else { panic!("{given:?}") };
        assert_eq!(settings.options.token, None);
    }

    let file = file(&of_user, 0o600);
    let flags = ["--name", "n1", "--data-dir", "/d", "--token-file", file.path().to_str().unwrap()];
    assert!(line(&flags, &[]).contains("a user's token"));
    assert_eq!(BearerToken::new(&of_user), None);
}

#[test]
fn the_token_can_come_from_the_environment_but_not_from_a_flag_or_the_config_file() {
    let secret = file(RANDOM, 0o600);
    let secret = ("AXON_SECRET_FILE", secret.path().to_str().unwrap());
    let here = [("AXON_NAME", "n1"), ("AXON_DATA_DIR", "/d"), secret];
    let token = ("AXON_TOKEN", "0123456789abcdef");
    let given = parse_with(&["--listen", "127.0.0.1:9000"], &[&here[..], &[token]].concat());
    let Ok(ServerCommand::Run(settings)) = given else { panic!("{given:?}") };
    assert_eq!(settings.options.token, BearerToken::new(token.1));

    for wrong in ["short", "with a space in it", "ünicode-and-long-enough"] {
        let rejected = line(&[], &[&here[..], &[("AXON_TOKEN", wrong)]].concat());
        assert!(rejected.contains("AXON_TOKEN") && !rejected.contains(wrong), "{rejected}");
    }

    let file = file(token.1, 0o600);
    let twice = [&here[..], &[token, ("AXON_TOKEN_FILE", file.path().to_str().unwrap())]].concat();
    assert!(line(&[], &twice).contains("use only one of them"));

    assert!(line(&["--token", token.1], &here).contains("--token"));
    let toml = self::file(&format!("token = \"{}\"\n", token.1), 0o600);
    assert!(line(&["--config", toml.path().to_str().unwrap()], &here).contains("unknown setting"));
}

#[test]
fn rejects_secret_files_that_are_accessible_to_others_or_have_a_wrong_length() {
    let long = RANDOM;
    for (content, mode, part) in [
        (long.to_owned(), 0o644, "chmod 600"),
        (long.to_owned(), 0o604, "chmod 600"),
        (long.to_owned(), 0o620, "mode 620"),
        (String::new(), 0o600, "is empty"),
        ("\n".into(), 0o600, "is empty"),
        ("0123456789abcde\n".into(), 0o600, " 16"),
        ("x".repeat(50_000), 0o600, "larger than "),
    ] {
        let file = file(&content, mode);
        let path = file.path().to_str().unwrap();
        for option in ["--secret-file", "--token-file"] {
            let rejected = line(&["--name", "n1", "--data-dir", "/d", option, path], &[]);
            assert!(rejected.starts_with(&format!("{option}: {path} ")), "{rejected}");
            assert!(rejected.contains(part), "{part:?} is not in {rejected:?}");
            assert!(content.len() < 3 || !rejected.contains(content.trim()), "{rejected}");
        }
    }

    let guessable = file("aaaaaaaaaaaaaaaa", 0o600);
    let path = guessable.path().to_str().unwrap();
    let rejected = line(&["--name", "n1", "--data-dir", "/d", "--secret-file", path], &[]);
    assert!(rejected.contains("is easy to guess"), "{rejected}");
}

#[test]
fn addresses_that_other_machines_reach_need_a_token_and_a_secret() {
    let long = file(RANDOM, 0o600);
    let path = long.path().to_str().unwrap();
    let here = ["--name", "n1", "--data-dir", "/d"];
    let rejected = |flags: &[&str]| line(&[&here, flags].concat(), &[]);

    let token_alone = ["--listen", "10.0.0.1:9000", "--token-file", path];
    assert!(rejected(&token_alone).contains("connect to 10.0.0.1:9001 could join"));
    let secret_alone = ["--listen", "10.0.0.1:9000", "--secret-file", path];
    assert!(rejected(&secret_alone).contains("connect to 10.0.0.1:9000 could read"));
    assert!(rejected(&["--token-file", path]).contains("the token alone is not enough"));

    let insecure = ["--listen", "10.0.0.1:9000", "--insecure"];
    assert!(rejected(&insecure).contains("connect to 10.0.0.1:9001 could join"));
    run(&[&insecure[..], &["--secret-file", path]].concat());

    for loopback in ["127.0.0.1:9000", "127.8.9.10:9000", "[::1]:9000", "localhost:9000"] {
        run(&["--listen", loopback]);
    }
    for outside in ["[::]:9000", "192.168.1.1:9000", "node1.example:9000", "localhost.evil:9000"] {
        assert!(rejected(&["--listen", outside, "--advertise", "h"]).contains("--token-file"));
    }
}

#[test]
fn an_error_is_one_line_that_names_the_option() {
    let here = ["--name", "n1", "--data-dir", "/d"];
    let rejected = |flags: &[&str]| line(&[&here, flags].concat(), &[]);
    let cases: [(String, &[&str]); _] = [
        (line(&["run"], &[]), &["--name is missing", "AXON_NAME"]),
        (line(&["--name", "n1"], &[]), &["--data-dir is missing", "AXON_DATA_DIR"]),
        (line(&["--nam", "n1"], &[]), &["'--nam'", "did you mean --name?", "--help"]),
        (line(&["ini"], &[]), &["'ini'", "did you mean init?"]),
        (line(&["--name", "a/b", "--data-dir", "/d"], &[]), &["--name", "letters"]),
        (rejected(&["--listen", "nonsense"]), &["nonsense", "--listen", "no port"]),
        (rejected(&["--listen", "h:99999"]), &["99999", "--listen"]),
        (rejected(&["--listen", "0.0.0.0:9000"]), &["0.0.0.0:9000", "--advertise HOST"]),
        (rejected(&["--peer-listen", "[::]:9001"]), &["[::]:9001", "--advertise HOST"]),
        (rejected(&["--listen", "h:1", "--peer-listen", "h:1"]), &["both h:1"]),
        (rejected(&["--listen", "h:65535"]), &["--peer-listen"]),
        (rejected(&["--listen", "10.0.0.1:1"]), &["10.0.0.1:1", "--token-file", "--insecure"]),
        (rejected(&["--peer-listen", "h:1"]), &["connect to h:1", "--secret-file"]),
        (line(&here, &[("AXON_TLS_KEY", "key.pem")]), &["--tls-cert and --tls-key"]),
        (rejected(&["--join", "a:1", "--members", "a:1,b:1"]), &["--join", "--members"]),
        (rejected(&["--insecure=perhaps"]), &["perhaps", "--insecure"]),
        (
            rejected(&["--secret-file", "/nowhere/s"]),
            &["--secret-file: /nowhere/s", "No such file"],
        ),
        (rejected(&["--request-timeout", "5"]), &["--request-timeout", "500ms"]),
        (line(&here, &[("AXON_JOIN", "a")]), &["AXON_JOIN", "no port"]),
        (line(&here, &[("AXON_ARCHIV", "/backups")]), &["AXON_ARCHIV ", "mean AXON_ARCHIVE?"]),
        (line(&here, &[("AXON_ARCHIVE_URL", "/backups")]), &["mean AXON_ARCHIVE?"]),
        (line(&here, &[("AXON_TOKN", RANDOM)]), &["mean AXON_TOKEN?"]),
        (line(&here, &[("AXON_ARCHIVE", "")]), &["AXON_ARCHIVE is empty"]),
        (line(&here, &[("AXON_TOKEN_FILE", "")]), &["AXON_TOKEN_FILE is empty"]),
        (line(&here, &[("AXON_TOKEN", "")]), &["AXON_TOKEN is empty"]),
        (rejected(&["--history-bytes", "1000"]), &["--history-bytes", "at least 1MiB"]),
        (rejected(&["--history-age", "999ms"]), &["--history-age", "at least 1s"]),
        (rejected(&["--disk-low-bytes", "9"]), &["--disk-low-bytes", "at least 1MiB"]),
        (rejected(&["--scrub-interval", "500ms"]), &["--scrub-interval: must be at least 1s"]),
        (rejected(&["--scrub-bytes-per-second", "1"]), &["must be at least 64KiB"]),
        (rejected(&["--heartbeat-interval", "0s"]), &["--heartbeat-interval", "10ms and 60s"]),
        (rejected(&["--election-timeout-max", "9999999h"]), &["--election-timeout-max", "600s"]),
        (rejected(&["--key-bytes-max", "1GiB"]), &["--key-bytes-max: must be between 1 and"]),
        (rejected(&["--client-memory-bytes", "1"]), &["--client-memory-bytes", "64MiB"]),
        (rejected(&["--sync-p99-max", "0s"]), &["--sync-p99-max", "at least 1ms"]),
        (rejected(&["--access-log=perhaps"]), &["perhaps", "--access-log"]),
        (rejected(&["--config", "/nowhere/axon.toml"]), &["/nowhere/axon.toml", "No such file"]),
    ];

    for (line, parts) in cases {
        for part in parts {
            assert!(line.contains(part), "{part:?} is not in {line:?}");
        }
    }
}

#[test]
fn an_invitation_needs_the_secret_and_addresses_that_others_reach() {
    let secret = file(RANDOM, 0o600);
    let secret = ["invite", "--secret-file", secret.path().to_str().unwrap()];
    let invite = |flags: &[&str]| parse_with(&[&secret, flags].concat(), &[]);

    for (flags, address) in [
        (&["--listen", "10.0.0.1:7000"][..], "10.0.0.1:7000"),
        (&["--listen", "0.0.0.0:7000", "--advertise", "n1.example"], "n1.example:7000"),
    ] {
        let Ok(ServerCommand::Invite(invitation)) = invite(flags) else { panic!("{flags:?}") };
        assert_eq!(format!("{invitation:?}"), format!("Invitation({address})"));
        assert_eq!(invitation.peer.port, 7001);
    }

    for (flags, part) in
        [(["--listen", "0.0.0.0:7000"], "--advertise"), (["--valid-for", "25h"], "at most 1d")]
    {
        assert!(line(&[&secret, &flags[..]].concat(), &[]).contains(part));
    }
    assert!(line(&["invite"], &[]).contains("--secret-file is missing"));
}

#[test]
fn an_error_in_the_file_is_one_line_with_its_line_number() {
    let rejected = |text: &str| {
        let mut file = tempfile::NamedTempFile::new().unwrap();
        file.write_all(text.as_bytes()).unwrap();
        line(&["--config", file.path().to_str().unwrap()], &[])
    };

    let unknown = rejected("name = \"n1\"\ndatadir = \"/d\"\n");
    assert!(unknown.contains("line 2") && unknown.contains("datadir"), "{unknown}");
    let wrong = rejected("name = \"n1\"\nlisten = \"x\"\n");
    assert!(wrong.contains("line 2") && wrong.contains("no port"), "{wrong}");
    assert!(rejected("name = ").contains("line 1"));
}

#[test]
fn help_and_version_are_not_errors() {
    for flags in [&["--help"][..], &["init", "--help"], &["--version"], &["help", "init"]] {
        assert!(matches!(parse_with(flags, &[]), Err(ArgsError::Text(_))), "{flags:?}");
    }
}

#[test]
fn the_help_fits_two_screens_and_the_help_of_run_has_the_rest() {
    parser().debug_assert();
    let short = parser().term_width(100).render_help().to_string();
    assert!(short.lines().count() <= 50, "{short}");
    for part in ["--listen", "127.0.0.1:9000", "AXON_DATA_DIR", "init", "help run"] {
        assert!(short.contains(part), "{part}");
    }
    let Err(ArgsError::Text(long)) = parse_with(&["help", "run"], &[]) else { panic!() };
    for part in ["--listen", "--scrub-interval", "1GiB]", "Exit codes"] {
        assert!(long.contains(part), "{part}");
    }
}

#[test]
fn every_default_in_the_help_is_accepted_and_changes_nothing() {
    let defaults = run(&[]).config(9000);
    for setting in SETTINGS.iter() {
        let Some(default) = &setting.default else { continue };
        let flag = format!("--{}={default}", setting.flag);
        assert_eq!(run(&[&flag]).config(9000), defaults, "{flag}");
    }
}

#[test]
fn a_size_is_a_number_of_bytes_or_has_a_unit() {
    for (text, bytes) in [("4096", 4096), ("1GiB", 1 << 30), ("1.5 MiB", 3 << 19), ("2kB", 2000)] {
        assert_eq!(run(&["--log-retention-bytes", text]).config(9000).log_retention_bytes, bytes);
    }
    for wrong in ["", "-1", "GiB", "1 gibibyte", "99EiB"] {
        let rejected = line(&[&format!("--log-retention-bytes={wrong}")], &[]);
        assert!(rejected.contains("--log-retention-bytes") && rejected.contains("1GiB"), "{wrong}");
    }
}

fn fragment() -> impl Strategy<Value = String> {
    let known = prop::sample::select(vec![
        "name",
        "listen",
        "join",
        "value_bytes_max",
        "history_age",
        "insecure",
        "voters",
        "nothing",
        "=",
        "\"n1\"",
        "-1",
        "1e9",
        "99999999999999999999",
        "true",
        "[",
        "]",
        "\"a:1\"",
        ",",
        "\n",
        "{",
        "}",
        "#",
        "'",
        "\"\"\"",
        "1979-05-27",
        "nan",
        "\u{feff}",
        "--",
        ":",
    ]);
    prop_oneof![known.prop_map(str::to_owned), ".{0,6}"]
}

proptest! {
    #![proptest_config(ProptestConfig { failure_persistence: None, ..ProptestConfig::default() })]

    #[test]
    fn any_file_is_parsed_or_rejected_with_one_line(parts in prop::collection::vec(fragment(), 0..12)) {
        let settings: Vec<_> = SETTINGS.iter().collect();
        if let Err(line) = sources::parse_file(ArgValues::default(), &settings, &parts.join(" "), "axon.toml".as_ref()) {
            prop_assert!(!line.contains('\n'), "more than one line: {line}");
        }
    }

    #[test]
    fn any_arguments_are_parsed_or_rejected_with_one_line(words in prop::collection::vec(fragment(), 0..8)) {
        // Every other word looks like an option; some are.
        let words: Vec<String> = words
            .into_iter()
            .enumerate()
            .map(|(at, word)| if at % 2 == 0 { format!("--{}", word.replace('_', "-")) } else { word })
            .filter(|word| !word.starts_with("--config") && !word.contains("-file"))
            .collect();
        let words: Vec<&str> = words.iter().map(String::as_str).collect();
        if let Err(ArgsError::Usage(line)) = parse_with(&words, &[]) {
            prop_assert!(!line.contains('\n'), "more than one line: {line}");
        }
    }
}

#[test]
fn the_variables_of_other_programs_are_no_typos() {
    let client = ["AXON_CA", "AXON_CONTEXT", "AXON_ENDPOINTS", "AXON_FENCING_TOKEN"];
    let others = ["AXON_LAUNCHER_LOG", "AXON_NODE", "AXON_PORT", "AXON_SERVICE_HOST"];
    let environment: Vec<_> = client.into_iter().chain(others).map(|name| (name, "1")).collect();
    parse_with(&["--name", "n1", "--data-dir", "/d"], &environment).unwrap();
}
