//! The applications that are down or keep failing requests, as `isopod why -A` finds them.

use std::collections::BTreeSet;
use std::path::Path;
use std::time::Duration;

use isopod_diagnosis::text::{command, printable, silencing, summary};
use isopod_diagnosis::{
    Cause, Diagnosis, Impact, Inquiry, Limits, Reader, Resource, Step, Verdict, diagnose,
};
use isopod_installation::admin;
use jiff::{SignedDuration, Timestamp};

use super::findings::{Check, Findings, Identity, Kind, Severity};

/// The lists are in the server's memory for the time of a check.
const OBJECTS_MAX: usize = 10_000;
const LIST_BYTES_MAX: usize = 32 << 20;
/// A rollout with the strategy Recreate, or a start after a reboot, takes less.
const HOLD: SignedDuration = SignedDuration::from_mins(2);

pub(super) async fn check(data_dir: &Path, patience: Duration) -> Findings {
    let Ok(Ok(client)) = tokio::time::timeout(patience, admin::admin_client(data_dir)).await else {
        return Findings { check: Check::Workloads, ..Findings::default() };
    };
    let limits = Limits { resolves_names: false, ..Limits::within(patience) };
    let reader = Reader::bounded(client.into(), OBJECTS_MAX, LIST_BYTES_MAX);
    findings(&diagnose(&reader, &Inquiry::Namespace(None), Timestamp::now(), limits).await)
}

fn findings(diagnosis: &Diagnosis) -> Findings {
    let is_complete =
        diagnosis.steps.iter().all(|step| step.verdict != Verdict::Unknown || step.subject.is_some());
    let answered = BTreeSet::from_iter(is_complete.then_some(Kind::WorkloadFailing));
    let (mut findings, mut causes) =
        (Findings { check: Check::Workloads, answered, ..Findings::default() }, BTreeSet::new());
    let is_failing = |step: &&Step| match step.impact {
        Some(Impact::Degraded) => step.cause.is_some_and(Cause::is_of_requests),
        impact => impact == Some(Impact::Outage),
    };
    for step in diagnosis.problems().filter(is_failing) {
        // A node has an alert of its own.
        let Some((subject, cause)) =
            step.subject.as_ref().filter(|one| !Resource::NODES.has(one)).zip(step.cause)
        else {
            continue;
        };
        let root = match &step.affects[..] {
            _ if cause.is_shared() => format!("{} {}", subject.namespace, step.message),
            [] => subject.to_string(),
            [first, ..] => first.to_string(),
        };
        if causes.insert((cause, root)) {
            let (kind, subject) = (Kind::WorkloadFailing, subject.to_string());
            findings.holds.insert((kind, subject.clone()), HOLD);
            let identity = Identity { kind, severity: Severity::Critical, subject, instance: String::new() };
            findings.found.entry(identity).or_insert_with(|| description(step));
        }
    }
    findings
}

/// It leaves out the evidence, which may be many lines of a log.
fn description(step: &Step) -> String {
    let fixes = step.fix.iter().map(|fix| format!("fix: {fix}"));
    let lines =
        [summary(step)].into_iter().chain(fixes).chain(step.hint.iter().map(|hint| format!("hint: {hint}")));
    let lines = lines.chain(step.subject.iter().map(|subject| format!("details: {}", command(subject))));
    let lines = lines.chain(silencing(step).map(|command| format!("if intended: {command}")));
    Vec::from_iter(lines.map(|line| printable(&line))).join("\n")
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn each_cause_of_an_outage_is_one_finding() {
        let step = |subject, cause, impact| json!({"verdict": "problem", "subject": subject, "cause": cause, "impact": impact, "message": "m"});
        let web = |name| Resource::DEPLOYMENTS.subject("shop", name);
        let mut steps = vec![
            step(web("a"), "SecretNotFound", "outage"),
            step(web("b"), "SecretNotFound", "outage"),
            step(web("c"), "Crash", "outage"),
            step(web("d"), "Crash", "outage"),
            step(web("e"), "Crash", "degraded"),
            step(web("f"), "ServerErrors", "degraded"),
            step(Resource::NODES.subject("", "n1"), "NodeNotReady", "outage"),
        ];
        let found = findings(&serde_json::from_value(json!({"steps": steps})).unwrap());
        let subjects = Vec::from_iter(found.found.keys().map(|one| one.subject.as_str()));
        assert_eq!(
            subjects,
            ["Deployment shop/a", "Deployment shop/c", "Deployment shop/d", "Deployment shop/f"]
        );
        assert!(found.answered.contains(&Kind::WorkloadFailing));
        steps.push(json!({"verdict": "unknown", "message": "cannot check the pods"}));
        assert!(findings(&serde_json::from_value(json!({"steps": steps})).unwrap()).answered.is_empty());
    }
}
