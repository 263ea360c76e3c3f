//! The diagnosis of all namespaces for the support bundle.

use std::path::Path;
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use isopod_diagnosis::{Diagnosis, Inquiry, Limits, Reader, diagnose, text};
use isopod_installation::admin;
use isopod_installation::role::Role;
use jiff::Timestamp;

const TIME_MAX: Duration = Duration::from_secs(10);
const QUESTION: Inquiry = Inquiry::Namespace(None);

/// The text of `isopod why -A`, not yet scrubbed; `None` on an agent, which may not read workloads.
pub(super) async fn collect(data_dir: &Path) -> Option<Result<String>> {
    if matches!(Role::of(data_dir), Ok(Role::Agent(_))) {
        return None;
    }
    let diagnosis = async {
        let client =
            tokio::time::timeout(TIME_MAX, admin::admin_client(data_dir)).await.context("timed out")??;
        let reader = Reader::new(client.into());
        let checked = tokio::time::timeout(TIME_MAX, reader.check_connection()).await;
        ensure!(matches!(checked, Ok(Ok(()))), "the API server does not answer");
        let limits = Limits { time_max: TIME_MAX, reads_logs: false, resolves_names: false };
        Ok(render(diagnose(&reader, &QUESTION, Timestamp::now(), limits).await))
    };
    Some(diagnosis.await)
}

/// A list has no details, fixes or hints. A message about pods may still quote a part of a command or of a probe's
/// output, which the scrubber would not recognize, so the name of the cause replaces it.
fn render(mut diagnosis: Diagnosis) -> String {
    for step in &mut diagnosis.steps {
        if !step.pods.is_empty() || step.subject.as_ref().is_some_and(|subject| subject.kind == "Pod") {
            step.message = step.cause.as_ref().map_or("unexplained", |cause| cause.as_str()).to_owned();
        }
    }
    text::render(&QUESTION, &diagnosis)
}

#[cfg(test)]
mod tests {
    #[test]
    fn the_output_of_containers_is_left_out() {
        let step = serde_json::json!({"verdict": "problem", "cause": "ReadinessProbeFails", "pods": ["a"],
            "message": "planted", "details": ["planted"], "fix": ["planted"], "hint": "planted"});
        let diagnosis = serde_json::from_value(serde_json::json!({"steps": [step]})).unwrap();
        assert_eq!(super::render(diagnosis), "✗ ReadinessProbeFails\n");
    }
}
