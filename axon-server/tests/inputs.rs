//! Files and settings as people save and type them, given to the program.

use crate::access::{TOKEN, call, private, start_first};
use axon_testkit::harness::http::WAIT_MAX;
use axon_testkit::harness::running::{Running, program, run_to_end, server, wait};
use axon_testkit::{ARCHIVE_KEY, within};
use base64::prelude::{BASE64_STANDARD, Engine};
use rustix::process::Signal;
use std::fs;
use std::io::{BufRead, BufReader, Write, read_to_string};
use std::net::{TcpListener, TcpStream};
use std::os::unix::fs::PermissionsExt;
use std::os::unix::process::CommandExt;
use std::path::Path;
use std::process::Command;

const SECRET: &str = "86a3f7d0c1e95b24d1e0937ab5c2f846";
const NEW: &str = "qzkvhwmxjdrtbgylfpcsnaue";
const ANY_PORT: [&str; 2] = ["--listen", "127.0.0.1:0"];
const DUMMY_CREDENTIALS: [(&str, &str); 2] =
    [("AWS_ACCESS_KEY_ID", "OF_VARIABLE"), ("AWS_SECRET_ACCESS_KEY", "dummy")];

/// Runs `command` to its end. Returns its exit code, and all that it has printed.
fn finish(command: &mut Command) -> (i32, String) {
    let mut child = command.spawn().unwrap();
    let code = wait(&mut child).code().unwrap();
    let printed = read_to_string(child.stdout.unwrap()).unwrap();
    (code, printed + &read_to_string(child.stderr.unwrap()).unwrap())
}

fn accepts(node: &Running, token: &str) -> bool {
    let headers = [("authorization", &*format!("Bearer {token}"))];
    node.request_with("GET", "/v1/me", &headers, "").unwrap().status == 200
}

/// Waits for a critical finding about a file that has `part`; with `None`, until there is none.
#[track_caller]
fn until_refused(node: &Running, part: Option<&str>) {
    within(WAIT_MAX, &format!("the finding is {part:?}"), || {
        let status = call(node, "GET", "/v1/status");
        let findings = status["health"]["findings"].as_array()?;
        match (findings.iter().find(|finding| finding["kind"] == "file_refused"), part) {
            (Some(found), Some(part)) => {
                assert_eq!(found["severity"], "critical");
                found["text"].as_str()?.contains(part).then_some(())
            }
            (None, None) => Some(()),
            _ => None,
        }
    });
}

#[test]
fn a_second_line_is_no_credential_unless_it_is_marked() {
    let root = tempfile::tempdir().unwrap();
    let node = ["run", "--name=n1", "--data-dir", root.path().to_str().unwrap(), "--listen=[::]:0"];
    let wrapped = BASE64_STANDARD.encode([SECRET, NEW, "01234567"].concat());

    for (text, cause) in [
        (format!("secret/data/prod/axon\n{SECRET}\n"), "several lines"),
        (format!("AxonK8sProdClusterToken2026\n{SECRET}\n"), "several lines"),
        (format!("{}\n{}\n", &wrapped[..64], &wrapped[64..]), "break"),
        (format!("{SECRET}accept: {NEW}\n"), "start of a line"),
        (format!("#{SECRET}\naccept: {NEW}\n"), "commented out"),
        (format!("accept: {NEW}\n"), "only an `accept:` line"),
        (format!("{SECRET}\naccept: {NEW}\naccept: {TOKEN}\n"), "more than one"),
        (format!("{SECRET}\naccept:\n"), "nothing after"),
        ("\n".repeat(20), "is empty"),
    ] {
        let file = private(&root.path().join("file"), &text);
        for flag in ["--secret-file", "--token-file"] {
            let (code, _, error) = run_to_end(&[&node[..], &[flag, &file]].concat());
            assert!(code == 2 && error.contains(cause), "{flag} {text:?}: {error}");
            assert!(!error.contains(SECRET) && !error.contains(NEW) && !error.contains(" > "));
        }
    }
}

#[test]
fn a_refused_file_is_a_critical_finding_until_it_is_mended() {
    let root = tempfile::tempdir().unwrap();
    let [token, key] = ["token", "key"].map(|name| root.path().join(name));
    let key_flag = format!("--archive-key-file={}", private(&key, ARCHIVE_KEY));
    let archive = format!("--archive={}", root.path().join("archive").display());
    let flags = [ANY_PORT[0], ANY_PORT[1], &key_flag, &archive, "--archive-local"];
    let (node, secret) = start_first(root.path(), &flags);

    private(&token, &format!("# {NEW}\n{TOKEN}\n"));
    until_refused(&node, Some("--token-file"));
    private(&token, &format!("{TOKEN}\r\naccept: {NEW}\r\n"));
    fs::remove_file(&secret).unwrap();
    until_refused(&node, Some("--secret-file"));
    assert!(accepts(&node, NEW));

    private(&key, "123");
    until_refused(&node, Some("has 3 digits"));

    private(&key, ARCHIVE_KEY);
    private(&token, TOKEN);
    private(Path::new(&secret), SECRET);
    until_refused(&node, None);
    assert!(!accepts(&node, NEW));
}

#[test]
fn a_truncated_revocation_list_is_a_critical_finding() {
    let root = tempfile::tempdir().unwrap();
    let mut params = rcgen::CertificateParams::default();
    params.is_ca = rcgen::IsCa::Ca(rcgen::BasicConstraints::Unconstrained);
    let ca = params.self_signed(&rcgen::KeyPair::generate().unwrap()).unwrap().pem();

    // The text above a block is its subject, as `openssl pkcs12` prints it.
    let bundle = root.path().join("ca.pem");
    let flag = format!("--tls-client-ca={}", private(&bundle, &format!("OU=Back-End Team\n{ca}")));
    let flags = [ANY_PORT[0], ANY_PORT[1], &flag, "--tls-client-auth=optional"];
    let (node, _) = start_first(root.path(), &flags);

    private(&bundle, &format!("{ca}-----BEGIN X509 CRL-----\nMIIB"));
    until_refused(&node, Some("truncated"));
    private(&bundle, &ca);
    until_refused(&node, None);
}

#[test]
fn a_key_on_another_curve_is_named() {
    let root = tempfile::tempdir().unwrap();
    let issued = rcgen::generate_simple_self_signed([]).unwrap();
    let certificate = private(&root.path().join("cert"), &issued.cert.pem());

    // SEC 1: the version, 66 bytes of key, and the identifier of P-521.
    let curve = [0xa0, 7, 6, 5, 0x2b, 0x81, 4, 0, 0x23];
    let der =
        BASE64_STANDARD.encode([&[0x30, 0x50, 2, 1, 1, 4, 66][..], &[1; 66], &curve].concat());
    let label = "EC PRIVATE KEY";
    let pem = format!("-----BEGIN {label}-----\n{der}\n-----END {label}-----\n");
    let key = private(&root.path().join("key"), &pem);

    let flags = ["--name=n1", "--data-dir=/d", "--tls-cert", &certificate, "--tls-key", &key];
    let (_, _, error) = run_to_end(&flags);
    assert!(error.contains("P-521"), "{error}");
}

#[test]
fn a_variable_in_a_setting_makes_no_folder() {
    let root = tempfile::tempdir().unwrap();
    for path in ["$HOME/axon", "${STATE_DIRECTORY}", "data/$(POD_NAME)", "%S/axon", "{{ dir }}"] {
        fs::write(root.path().join("c.toml"), format!("name = 'n1'\ndata_dir = '{path}'")).unwrap();
        let (code, error) = finish(program(&["init", "--config=c.toml"]).current_dir(root.path()));
        assert!(code == 2 && error.contains("variable"), "{path}: {error}");
    }

    let archive = ["--name=n1", "--data-dir=d", "--archive-plaintext", "--archive=s3://b/$(ZONE)"];
    for flags in [&archive[..], &["init", "--name=n1", "--data-dir=d", "--zone=$(ZONE)"]] {
        let mut command = program(flags);
        command.env("AWS_ENDPOINT_URL", "http://127.0.0.1:1").envs(DUMMY_CREDENTIALS);
        let (code, error) = finish(command.current_dir(root.path()));
        assert!(code == 2 && error.contains("variable"), "{flags:?}: {error}");
    }
    assert_eq!(fs::read_dir(root.path()).unwrap().count(), 1);
}

#[test]
fn a_relative_path_in_the_settings_file_is_beside_that_file() {
    let root = tempfile::tempdir().unwrap();
    let [etc, one, other] = ["etc", "one", "other"].map(|name| root.path().join(name));
    for directory in [&etc, &one, &other] {
        fs::create_dir(directory).unwrap();
    }
    fs::write(etc.join("c.toml"), "name = 'n1'\ndata_dir = 'data'").unwrap();
    let init = |from: &Path| finish(program(&["init", "--config=../etc/c.toml"]).current_dir(from));

    // An earlier release has put the data into its working directory.
    fs::create_dir(other.join("data")).unwrap();
    let (code, error) = init(&other);
    assert!(code == 2 && error.contains("other/data"), "{error}");

    assert_eq!(init(&one).0, 0);
    assert!(etc.join("data/identity").exists() && !one.join("data").exists());
    assert_eq!(init(&etc).0, 1, "it finds the same replica");
}

#[test]
fn a_damaged_archive_key_is_described_and_not_to_be_replaced() {
    let root = tempfile::tempdir().unwrap();
    let encoded = BASE64_STANDARD.encode(ARCHIVE_KEY);

    for (text, cause) in [
        (&ARCHIVE_KEY[..63], "has 63 digits"),
        (&encoded, "is base64"),
        (&format!("{}\n{}\n", &encoded[..76], &encoded[76..]), "is base64"),
        ("", "is empty"),
    ] {
        let key = private(&root.path().join("key"), text);
        let flags = ["restore", "--name=n1", "--data-dir=/d", "--archive-key-file", &key];
        let (code, _, error) = run_to_end(&flags);
        assert!(code == 2 && error.contains(cause) && !error.contains("openssl"), "{error}");
    }
}

/// Restores from a mock of S3 that denies all. Returns the head of the request, and the error.
fn s3_signature(variables: &[(&str, &str)]) -> String {
    let root = tempfile::tempdir().unwrap();
    let keys = "aws_access_key_id = OF_PROFILE\naws_secret_access_key = dummy";
    let config = format!(
        "[profile \"my backup\"]\nregion = eu-west-1\n[profile prod]\nREGION = eu-west-1\n{keys}\n\
         [profile Prod]\nregion = us-west-2\n"
    );

    let mock = TcpListener::bind("127.0.0.1:0").unwrap();
    let url = format!("http://{}", mock.local_addr().unwrap());
    let (sender, signatures) = std::sync::mpsc::channel();
    std::thread::spawn(move || {
        for stream in mock.incoming().flatten() {
            let lines = BufReader::new(&stream).lines().map_while(Result::ok);
            let head: String = lines.take_while(|line| !line.is_empty()).collect();
            let _ = sender.send(head);
            let _ = (&stream).write_all(b"HTTP/1.1 403 Forbidden\r\nconnection: close\r\n\r\n");
        }
    });

    let mut restore = program(&["restore", "--name=n1", "--data-dir=d", "--at=latest"]);
    restore.args(["--archive=s3://bucket/path", "--archive-plaintext"]).current_dir(root.path());
    restore.env_clear().env("HOME", root.path());
    restore.envs([("AWS_ENDPOINT_URL", &url), ("AWS_METADATA_ENDPOINT", &url)]);
    restore.envs(DUMMY_CREDENTIALS);
    restore.env("AWS_CONFIG_FILE", private(&root.path().join("config"), &config));
    let mut child = restore.envs(variables.iter().copied()).spawn().unwrap();

    let head = within(WAIT_MAX, "a request or an error", || {
        let has_ended = child.try_wait().unwrap().is_some();
        signatures.try_recv().ok().or_else(|| has_ended.then(String::new))
    });
    let _ = child.kill();
    head + &String::from_utf8_lossy(&child.wait_with_output().unwrap().stderr)
}

#[test]
fn s3_is_set_up_as_by_the_aws_tools() {
    let empty = [("AWS_PROFILE", "prod"), ("AWS_ACCESS_KEY_ID", ""), ("AWS_SECRET_ACCESS_KEY", "")];
    let cases: [(&[_], _); 7] = [
        (&[("AWS_PROFILE", "my backup")], "/eu-west-1/s3/"),
        (&[("AWS_PROFILE", "prod"), ("AWS_REGION", "")], "/eu-west-1/s3/"),
        (&[("AWS_PROFILE", "Prod")], "/us-west-2/s3/"),
        (&[("AWS_PROFILE", "bakup")], "no profile \"bakup\""),
        (&empty, "Credential=OF_PROFILE/"),
        (&[("AWS_ACCESS_KEY_ID", "PASTED\n")], "Credential=PASTED/"),
        (&[("AWS_ACCESS_KEY_ID", "PAS\nTED")], "AWS_ACCESS_KEY_ID"),
    ];

    let found = cases.map(|(variables, part)| (variables, part, s3_signature(variables)));
    let wrong: Vec<_> = found.iter().filter(|(_, part, found)| !found.contains(part)).collect();
    assert!(wrong.is_empty(), "{wrong:#?}");
}

#[test]
fn only_a_second_ctrl_c_hurries_the_stop() {
    for (second, code) in [(Signal::TERM, 0), (Signal::INT, 1)] {
        let root = tempfile::tempdir().unwrap();
        let data = format!("--data-dir={}", root.path().display());
        let mut node = Running::create(&["--name=n1", &data], &ANY_PORT);
        node.call("GET", "/readyz", "");

        // The node waits for this request, once it has asked for the body.
        let mut client = TcpStream::connect(node.api).unwrap();
        let head = "PUT /v1/kv/k HTTP/1.1\r\nhost: localhost\r\nexpect: 100-continue\r\n";
        write!(client, "{head}content-length: 1\r\n\r\n").unwrap();
        BufReader::new(&client).read_line(&mut String::new()).unwrap();

        node.signal(Signal::TERM);
        node.logged("stopping");
        node.signal(second);
        if second == Signal::TERM {
            let _ = client.write_all(b"v");
        }
        assert_eq!(node.exit_code(), Some(code), "{second:?}");
    }
}

#[test]
#[ignore = "needs root"]
fn files_that_root_has_left_are_named_with_their_owner() {
    const SERVICE: u32 = 65_534;
    let root = tempfile::tempdir().unwrap();
    let data = root.path().join("data");
    fs::set_permissions(root.path(), fs::Permissions::from_mode(0o755)).unwrap();
    fs::create_dir(&data).unwrap();
    std::os::unix::fs::chown(&data, Some(SERVICE), None).unwrap();

    let flags = ["--name=n1", "--data-dir", data.to_str().unwrap(), ANY_PORT[0], ANY_PORT[1]];
    assert_eq!(run_to_end(&[&["init"], &flags[..]].concat()).0, 0);

    // That user may have no access to the directory of the build.
    let copy = root.path().join("axon-server");
    assert!(Command::new("cp").arg(server()).arg(&copy).status().unwrap().success());
    let output = Command::new(copy).args(flags).uid(SERVICE).output().unwrap();
    let error = String::from_utf8_lossy(&output.stderr);
    assert!(error.contains("belongs to root") && error.contains("chown -R 65534"), "{error}");
}
