//! Tests which command lines start a standalone node.

use super::{RANDOM, line, parse_with};
use crate::cli::args::ServerCommand;
use axon_core::config::Origin;

#[test]
fn a_node_without_settings_is_on_loopback_and_has_no_peer_port() {
    let terminal = [("AXON_ENDPOINTS", "a:1"), ("AXON_LOG", "warn"), ("SYSTEMD_EXEC_PID", "0")];
    let given = parse_with(&[], &terminal);
    let Ok(ServerCommand::Run(settings)) = given else { panic!("{given:?}") };

    let config = settings.config(settings.listen.port);
    assert_eq!(config.api_address, "127.0.0.1:9000");
    assert_eq!(config.listen, None);
    assert_eq!(config.origin, Origin::Init(None));
}

#[test]
fn a_member_with_missing_settings_does_not_become_standalone() {
    let pid = std::process::id().to_string();
    let empty_file = tempfile::NamedTempFile::new().unwrap();
    let cases = [
        (line(&["run"], &[]), "--name is missing"),
        (line(&["--config", empty_file.path().to_str().unwrap()], &[]), "--config is set"),
        (line(&["--join", "a:1"], &[]), "--join is set"),
        (line(&["--listen", "10.0.0.1:9000"], &[]), "not a loopback address"),
        (line(&[], &[("AXON_DATA_DIR", "/d")]), "--name is missing"),
        (line(&[], &[("AXON_NAME", "")]), "AXON_NAME is set"),
        (line(&[], &[("AXON_MEMBERS", "a:1")]), "AXON_MEMBERS is set"),
        (line(&[], &[("AXON_TOKEN", RANDOM)]), "AXON_TOKEN is set"),
        (line(&[], &[("NOTIFY_SOCKET", "/run/systemd/notify")]), "as a service"),
        (line(&[], &[("SYSTEMD_EXEC_PID", pid.as_str())]), "as a service"),
    ];
    for (error, part) in cases {
        assert!(error.contains(part), "{part:?} is not in {error:?}");
    }
}
