//! `doctor`: the findings about the cluster, each with its remedy.

use super::archive;
use super::cluster::Survey;
use crate::connection::Axon;
use crate::failure::{Exit, Result};
use crate::terminal;
use crate::values::{counted, escaped};
use axon_core::status::{Finding, Severity};
use console::style;

pub async fn run(axon: &Axon) -> Result {
    let survey = Survey::take(axon).await?;
    let findings = &survey.health.findings;

    if axon.json {
        findings.iter().try_for_each(terminal::json)?;
    } else {
        terminal::line(survey.headline())?;
        terminal::line(escaped(&survey.health.summary))?;
        findings.iter().try_for_each(print_finding)?;
        print_archive(&survey)?;
    }

    match findings.iter().filter(|finding| finding.severity > Severity::Info).count() {
        0 => Ok(()),
        problems => {
            Err(Exit::Failed.because(format!("found {}", counted(problems as u64, "problem"))))
        }
    }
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

fn print_archive(survey: &Survey) -> Result {
    let Some(archive) = archive::best_view(survey) else {
        return terminal::line("archive   off: --archive turns continuous backup on");
    };

    terminal::line(format_args!("archive   {}", escaped(&archive.url)))?;
    archive::summary(archive)
        .iter()
        .try_for_each(|line| terminal::line(format_args!("          {line}")))
}
