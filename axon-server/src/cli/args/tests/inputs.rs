//! Settings as people type and save them.

use super::*;

fn settings(environment: &[(&str, &str)]) -> ServerSettings {
    let secret = file(RANDOM, 0o600);
    let flags =
        ["--name", "n1", "--data-dir", "/d", "--secret-file", secret.path().to_str().unwrap()];
    match parse_with(&flags, environment) {
        Ok(ServerCommand::Run(settings)) => settings,
        other => panic!("{other:?}"),
    }
}

#[test]
fn a_duration_may_have_several_units() {
    let history =
        |age| format!("{:?}", settings(&[("AXON_HISTORY_AGE", age)]).config(9000).history);
    for (typed, clean) in [("1h30m", "90m"), ("168h0m0s", "7d"), ("7days", "7d")] {
        assert_eq!(history(typed), history(clean));
    }
}

#[test]
fn a_path_that_needs_a_shell_is_refused() {
    for (path, cause) in [("\"/data\"", "quote"), ("~/data", "~")] {
        assert!(line(&["--name", "n1"], &[("AXON_DATA_DIR", path)]).contains(cause));
    }
}

#[test]
fn a_token_is_the_same_however_it_was_saved() {
    let token = BearerToken::new(RANDOM);
    assert_eq!(settings(&[("AXON_TOKEN", &format!("{RANDOM}\n"))]).options.token, token);

    let saved = file("", 0o600);
    let windows = format!("\u{feff}{RANDOM}\r\n");
    let utf16: Vec<u8> = windows.encode_utf16().flat_map(u16::to_le_bytes).collect();
    for bytes in [windows.as_bytes(), &utf16] {
        fs::write(saved.path(), bytes).unwrap();
        assert_eq!(
            settings(&[("AXON_TOKEN_FILE", saved.path().to_str().unwrap())]).options.token,
            token
        );
    }
}

#[test]
fn a_comment_is_no_secret() {
    let saved = file(&format!("# written by the deploy tool\n{RANDOM}\n"), 0o600);
    for flag in ["--secret-file", "--token-file"] {
        let flags = ["--name", "n1", "--data-dir", "/d", flag, saved.path().to_str().unwrap()];
        let error = line(&flags, &[]);
        assert!(error.contains("has a comment") && !error.contains(RANDOM), "{error}");
    }
}
