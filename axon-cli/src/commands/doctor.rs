//! `doctor`: the findings about the cluster, each with its remedy.

use super::archive;
use super::cluster::ClusterReport;
use crate::connection::GlobalArgs;
use crate::failure::{FailureCode, Result};
use crate::terminal;
use crate::values::{counted, escaped};
use axon_core::serve::run_flag;
use axon_core::status::{Finding, Severity};
use console::style;

pub async fn run(options: &GlobalArgs) -> Result {
    // A node without a cluster says what it waits for, and the usual hint would lead back here.
    diagnose(options).await.map_err(|mut failure| {
        failure.hint.take_if(|hint| hint.contains("axon doctor"));
        failure
    })
}

async fn diagnose(options: &GlobalArgs) -> Result {
    let axon = &options.connect().await?;
    let cluster = ClusterReport::fetch(axon).await?;
    let findings = &cluster.health.findings;

    if axon.json {
        findings.iter().try_for_each(terminal::json)?;
    } else {
        terminal::line(cluster.headline())?;
        terminal::line(escaped(&cluster.health.summary))?;
        findings.iter().try_for_each(print_finding)?;
        cluster.print_recent_changes(axon).await?;
        print_archive(&cluster)?;
    }

    let problems = findings.iter().filter(|finding| finding.severity > Severity::Info).count();
    if problems > 0 {
        return Err(
            FailureCode::Failed.because(format!("found {}", counted(problems as u64, "problem")))
        );
    }
    Ok(())
}

fn print_finding(finding: &Finding) -> Result {
    let severity = style(format!("{:<8}", finding.severity.as_str()));
    let severity = match finding.severity {
        Severity::Info => severity,
        Severity::Warning => severity.yellow().bold(),
        Severity::Critical => severity.red().bold(),
    };

    let [kind, text, remedy] = [&finding.kind, &finding.text, &finding.remedy].map(escaped);
    terminal::line(format_args!("{severity}  {kind}: {text}\n          {remedy}"))
}

fn print_archive(cluster: &ClusterReport) -> Result {
    let Some(archive) = archive::most_recent(cluster) else {
        return terminal::line(format_args!(
            "archive   off: start the nodes with {} to enable continuous backup",
            run_flag("archive")
        ));
    };

    terminal::line(format_args!("archive   {}", escaped(&archive.url)))?;
    archive::summary(archive)
        .iter()
        .try_for_each(|line| terminal::line(format_args!("          {line}")))
}
