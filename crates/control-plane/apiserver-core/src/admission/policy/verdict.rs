//! The combined result of all policies for a request: a denial, warnings and audit annotations.
//!
//! The audit annotation lists up to 50 failed validations where upstream's has one, so that one audit event shows them
//! all.

use isopod_api::status::{Cause, Status};
use isopod_api::view::admissionregistration::ValidatingAdmissionPolicyBinding;
use isopod_rules::messages::admission::POLICY_DENIED;
use serde::Serialize;

use super::Failure;
use super::validating::{Denial, ValidationResult};
use crate::admission::Request;

/// Audit annotation that lists validations which failed.
const FAILURES: &str = "validation.policy.admission.k8s.io/validation_failure";
/// Maximum number of failures in the annotation, so that a policy cannot flood the audit log.
const FAILURES_MAX: usize = 50;
/// Maximum size of an audit annotation's value, in bytes.
const ANNOTATION_BYTES_MAX: usize = 10 * 1024;

/// The actions that a binding takes when a validation fails.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Actions(Vec<String>);

impl Actions {
    /// The `validationActions` of a binding.
    pub fn of(binding: &ValidatingAdmissionPolicyBinding) -> Actions {
        let actions = binding.spec().validation_actions();
        Actions(actions.iter().map(ToString::to_string).collect())
    }

    /// Whether they include `Deny`, `Warn` or `Audit`.
    pub fn has(&self, action: &str) -> bool {
        self.0.iter().any(|wanted| wanted == action)
    }
}

/// A failed validation, as recorded in the audit log.
#[derive(Serialize)]
#[serde(rename_all = "camelCase")]
struct AuditedFailure {
    message: String,
    policy: String,
    binding: String,
    expression_index: usize,
    validation_actions: Vec<String>,
}

/// The combined result of the validating policies for a request.
#[derive(Default)]
pub struct Verdict {
    refusal: Option<(String, String)>,
    failures: Vec<AuditedFailure>,
    warnings: Vec<String>,
    annotations: Vec<(String, Vec<String>)>,
}

impl Verdict {
    /// Records a policy or binding that is misconfigured for this request.
    pub fn unusable(&mut self, policy: &str, binding: Option<&str>, failure: Failure, why: &str) {
        if failure == Failure::Fail {
            let what = if binding.is_some() { "binding" } else { "policy" };
            self.refuse(policy, binding, &format!("failed to configure {what}: {why}"), "");
        }
    }

    /// Adds the result of a policy under one of its bindings.
    pub fn add(&mut self, policy: &str, binding: &str, actions: &Actions, judgement: ValidationResult) {
        for Denial { index, message, reason } in judgement.denials {
            if actions.has("Deny") {
                self.refuse(policy, Some(binding), &message, &reason);
            }
            if actions.has("Warn") {
                self.warnings.push(format!(
                    "Validation failed for ValidatingAdmissionPolicy '{policy}' with binding '{binding}': {message}"
                ));
            }
            if actions.has("Audit") {
                self.failures.push(AuditedFailure {
                    message,
                    policy: policy.to_owned(),
                    binding: binding.to_owned(),
                    expression_index: index,
                    validation_actions: actions.0.clone(),
                });
            }
        }
        for (key, value) in judgement.annotations {
            self.annotate(format!("{policy}/{key}"), value);
        }
        for fault in judgement.faults {
            self.refuse(policy, Some(binding), &fault, "");
        }
    }

    /// Only the first denial is reported to the client.
    fn refuse(&mut self, policy: &str, binding: Option<&str>, why: &str, reason: &str) {
        let by = binding.map_or_else(String::new, |binding| format!(" with binding '{binding}'"));
        let text = || format!("ValidatingAdmissionPolicy '{policy}'{by} {POLICY_DENIED}: {why}");
        self.refusal.get_or_insert_with(|| (text(), reason.to_owned()));
    }

    /// Bindings with different parameters may give one key several values.
    fn annotate(&mut self, key: String, mut value: String) {
        let mut end = ANNOTATION_BYTES_MAX.min(value.len());
        while !value.is_char_boundary(end) {
            end -= 1;
        }
        value.truncate(end);
        match self.annotations.iter_mut().find(|(known, _)| *known == key) {
            Some((_, values)) if values.contains(&value) => {}
            Some((_, values)) => values.push(value),
            None => self.annotations.push((key, vec![value])),
        }
    }

    /// Adds the warnings and audit annotations to the request.
    ///
    /// # Errors
    /// The denial, if there is one.
    pub fn tell(self, request: &mut Request<'_>) -> Result<(), Status> {
        request.warnings.extend(self.warnings);
        let annotations = self.annotations.into_iter().map(|(key, values)| (key, values.join(", ")));
        request.annotations.extend(annotations.map(|(key, value)| (key.into(), value)));
        if !self.failures.is_empty() {
            let listed = &self.failures[..self.failures.len().min(FAILURES_MAX)];
            let text = serde_json::to_string(listed).unwrap_or_default();
            request.annotations.push((FAILURES.into(), text));
        }
        let Some((message, reason)) = self.refusal else { return Ok(()) };
        let mut status = request.forbidden(&message).cause("", &message, "");
        let (reason, code) = match reason.as_str() {
            "Forbidden" => ("Forbidden", 403),
            "Unauthorized" => ("Unauthorized", 401),
            "RequestEntityTooLarge" => ("RequestEntityTooLarge", 413),
            _ => ("Invalid", 422),
        };
        (status.reason, status.code) = (reason.into(), code);
        Err(status)
    }
}

/// Why mutating policies refuse a request.
#[derive(Default)]
pub struct Refusals(Vec<(String, &'static str)>);

impl Refusals {
    /// Records a policy or binding that is misconfigured for this request.
    pub fn unusable(&mut self, policy: &str, binding: Option<&str>, failure: Failure, why: &str) {
        let what = if binding.is_some() { "binding" } else { "policy" };
        self.add(policy, binding, failure, &format!("failed to configure {what}: {why}"), "Forbidden");
    }

    /// Records a failed mutation.
    pub fn failed(&mut self, policy: &str, binding: &str, failure: Failure, why: &str) {
        self.add(policy, Some(binding), failure, why, "Invalid");
    }

    fn add(
        &mut self,
        policy: &str,
        binding: Option<&str>,
        failure: Failure,
        why: &str,
        reason: &'static str,
    ) {
        if failure == Failure::Fail {
            let text = match binding {
                Some(binding) => format!("policy '{policy}' with binding '{binding}' {POLICY_DENIED}: {why}"),
                None => format!("policy {policy:?} {POLICY_DENIED}: {why}"),
            };
            self.0.push((text, reason));
        }
    }

    /// Converts the collected failures into a result.
    ///
    /// # Errors
    /// The denial, if there is one. It lists every cause, with the first as its message.
    pub fn tell(self, request: &Request<'_>) -> Result<(), Status> {
        let Some((message, reason)) = self.0.first().cloned() else { return Ok(()) };
        let causes = self.0.into_iter().map(|(message, _)| Cause { message, ..Cause::default() });
        Err(Status { message, reason: reason.into(), causes: causes.collect(), ..request.forbidden("") })
    }
}
