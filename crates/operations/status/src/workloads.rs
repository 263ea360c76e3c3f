//! The failing workloads and the unusable addresses in `isopod status`. Neither makes a cluster unhealthy.
//!
//! They are read after the health checks, in the time that those leave, so that large lists cannot delay a check.

use std::collections::BTreeSet;
use std::time::Duration;

use anyhow::Result;
use isopod_diagnosis::text::{command, printable, summary};
use isopod_diagnosis::{Cause, Diagnosis, Inquiry, Limits, Reader, Step, Subject, Verdict, diagnose};
use isopod_installation::admin;
use isopod_installation::directories::Directories;
use jiff::Timestamp;
use tokio::time::{Instant, timeout_at};

use crate::assess::NAMES_MAX;
use crate::report::{FailingWorkload, ProcessRole, Report, WorkloadStatus};

/// A cluster with more is left to `isopod why`.
const OBJECTS_MAX: usize = 3000;
const LIST_BYTES_MAX: usize = 32 << 20;
/// Workloads that the JSON names.
const LISTED_MAX: usize = 100;
/// The time for the rules after the last answer.
const RULES_TIME: Duration = Duration::from_millis(100);

/// [`crate::gather::report`], and on a server that answers, the workloads.
pub(crate) async fn report(directories: &Directories, patience: Duration) -> Result<Report> {
    let deadline = Instant::now() + patience;
    let mut report = crate::gather::report(directories, patience).await?;
    if report.role != ProcessRole::Server || report.api.version.is_none() || report.api.error.is_some() {
        return Ok(report);
    }
    let Ok(Ok(client)) = timeout_at(deadline, admin::admin_client(&directories.data_dir)).await else {
        return Ok(report);
    };
    let (reader, now) = (Reader::bounded(client.into(), OBJECTS_MAX, LIST_BYTES_MAX), Timestamp::now());
    let limits =
        Limits::within(deadline.saturating_duration_since(Instant::now()).saturating_sub(RULES_TIME));
    let mut diagnosis = diagnose(&reader, &Inquiry::Overview, now, limits).await;
    let of_addresses = diagnosis.steps.extract_if(.., |step| {
        matches!(step.cause, Some(Cause::PortInUse | Cause::AddressInUse | Cause::AddressNotAnnounced))
    });
    let warning = |step: Step| printable(&format!("{}; {}", summary(&step), step.hint.unwrap_or_default()));
    report.warnings.extend(Vec::from_iter(of_addresses).into_iter().take(NAMES_MAX).map(warning));
    report.workloads = Some(summarize(&diagnosis));
    Ok(report)
}

fn summarize(diagnosis: &Diagnosis) -> WorkloadStatus {
    let mut seen = BTreeSet::new();
    let problems =
        diagnosis.problems().filter_map(|step| Some((step.subject.as_ref()?, step.cause.as_ref()?)));
    // Nodes have their own lines in the status.
    let problems = problems.filter(|(subject, _)| !subject.namespace.is_empty() && seen.insert(*subject));
    let describe = |(subject, cause): (&Subject, &Cause)| FailingWorkload {
        subject: subject.clone(),
        cause: *cause,
        command: command(subject),
    };
    let mut failing: Vec<FailingWorkload> = problems.map(describe).collect();
    let failing_count = failing.len();
    failing.truncate(LISTED_MAX);
    let is_complete = diagnosis.steps.iter().all(|step| step.verdict != Verdict::Unknown);
    WorkloadStatus { failing_count, failing, is_complete }
}

/// The labels and texts of the status's lines.
pub(crate) fn lines(status: &WorkloadStatus) -> Vec<(&'static str, String)> {
    let summary = match (status.failing_count, status.is_complete) {
        (0, true) => "none failing".to_owned(),
        (0, false) => "not all checked: run `isopod why -A`".to_owned(),
        (count @ ..=NAMES_MAX, true) => format!("{count} failing"),
        (count, true) => format!("{count} failing: `isopod why -A` lists all"),
        (count, false) => format!("at least {count} failing: `isopod why -A` lists all"),
    };
    let line = |FailingWorkload { subject, cause, command }: &FailingWorkload| {
        ("failing", printable(&format!("{subject}: {}; run `{command}`", cause.as_str())))
    };
    std::iter::once(("workloads", summary)).chain(status.failing.iter().take(NAMES_MAX).map(line)).collect()
}

#[cfg(test)]
mod tests {
    use isopod_diagnosis::Resource;
    use serde_json::json;

    use super::*;

    fn texts(steps: Vec<serde_json::Value>) -> Vec<String> {
        let status = summarize(&serde_json::from_value(json!({"steps": steps})).unwrap());
        lines(&status).into_iter().map(|(_, text)| text).collect()
    }

    #[test]
    fn each_workload_counts_once_and_few_are_named() {
        let problem = |number: usize| {
            let subject = Resource::JOBS.subject("shop", &format!("j{}", number / 2));
            json!({"verdict": "problem", "cause": "JobFailed", "subject": subject, "message": ""})
        };
        let texts = texts((0..14).map(problem).collect());
        assert_eq!(texts[0], "7 failing: `isopod why -A` lists all");
        assert_eq!(texts[2], "Job shop/j1: JobFailed; run `isopod why job/j1 -n shop`");
        assert_eq!(texts.len(), 1 + NAMES_MAX);
    }

    #[test]
    fn unchecked_workloads_do_not_pass_for_working() {
        assert_eq!(texts(vec![]), ["none failing"]);
        assert_eq!(
            texts(vec![json!({"verdict": "unknown", "message": ""})]),
            ["not all checked: run `isopod why -A`"]
        );
    }
}
