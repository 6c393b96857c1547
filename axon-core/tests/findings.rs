//! Generates `docs/findings.md` from the kinds of findings.

use axon_core::Cluster;
use axon_core::status::Severity;
use axon_testkit::assert_current;
use std::cmp::Reverse;

const INTRODUCTION: &str = "\
# Findings

<!-- Generated from axon-core/src/status/health/verdict.rs and axon-core/src/replica/health/findings/. Do not edit. -->

`axon doctor`, `/v1/status`, the dashboard and the `axon_finding` metric all show the same findings. A finding clears when its cause
is gone. A **critical** finding means that writes are failing or data is at risk. A **warning** needs attention soon. An **info**
finding describes something that may be intentional, and doesn't raise an alert.

A finding becomes [an incident](dashboard.md#incidents), with a message to the webhook and an alert in Prometheus, when it has
lasted for the time shown below. `NAME` is the affected member. A setting such as `prefer-follower` is
[a flag](settings.md) of `axon-server`, and a field or method of `Config` or `Builder` in the library.

| kind | severity | incident | meaning | remedy |
|---|---|---|---|---|
";

#[test]
fn the_reference_of_findings_is_current() {
    let mut kinds = Cluster::finding_kinds();
    kinds.sort_by_key(|kind| (Reverse(kind.severity), kind.name));

    let mut lines = Vec::new();
    for kind in kinds {
        let incident = match kind.alert_after_seconds {
            _ if kind.severity == Severity::Info => "never".to_owned(),
            0 => "immediately".to_owned(),
            seconds => format!("after {seconds} s"),
        };

        let name = format!("`{}`", kind.name);
        let cells = [&name, kind.severity.as_str(), &incident, kind.meaning, kind.remedy];
        lines.push(format!("| {} |\n", cells.join(" | ")));
    }
    assert_current("docs/findings.md", &(INTRODUCTION.to_owned() + &lines.concat()));
}

#[test]
fn remedies_name_no_flag_that_an_embedded_replica_lacks() {
    for kind in Cluster::finding_kinds() {
        let mut parts = kind.remedy.split('`').filter(|part| !part.starts_with("axon"));
        assert!(parts.all(|part| !part.contains("--")), "{}", kind.remedy);
    }
}
