//! Admission metrics: the latency of the chain, of each plugin and of each webhook, and the decisions of policies.

use std::collections::BTreeMap;
use std::time::Duration;

use isopod_apiserver_core::admission::policy::{Actions, ValidationResult};
use isopod_apiserver_core::admission::{AdmissionPhase, Operation};
use isopod_metrics::{Exposition, Type};
use parking_lot::Mutex;

use super::buckets::Buckets;

const PLUGIN_BOUNDS: [f64; 6] = [0.005, 0.025, 0.1, 0.5, 1.0, 2.5];
const WEBHOOK_BOUNDS: [f64; 8] = [0.005, 0.025, 0.1, 0.5, 1.0, 2.5, 10.0, 25.0];
const POLICY_BOUNDS: [f64; 5] = [0.000_000_5, 0.001, 0.01, 0.1, 1.0];

const PHASES: [AdmissionPhase; 2] = [AdmissionPhase::Mutating, AdmissionPhase::Validating];
const OPERATIONS: [Operation; 4] =
    [Operation::Create, Operation::Update, Operation::Delete, Operation::Connect];

type Table<K, V> = Mutex<BTreeMap<K, V>>;
/// A plugin, or `None` for the whole chain, and whether it rejected the request.
type Step = (Option<&'static str>, bool);

/// By phase and operation.
static STEPS: [[Table<Step, Buckets<6>>; 4]; 2] = [const { [const { Mutex::new(BTreeMap::new()) }; 4] }; 2];
/// By name and type.
static WEBHOOKS: Table<(String, &str), WebhookCounts> = Mutex::new(BTreeMap::new());
static POLICIES: Table<PolicyCheck, Buckets<5>> = Mutex::new(BTreeMap::new());

#[derive(Debug, Clone, Default)]
struct WebhookCounts {
    /// By operation and whether the request was rejected.
    durations: BTreeMap<(&'static str, bool), Buckets<8>>,
    /// By operation, error type and status code.
    rejections: BTreeMap<(&'static str, &'static str, u16), u64>,
    failed_open: u64,
}

#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
struct PolicyCheck {
    policy: String,
    binding: String,
    action: &'static str,
    error_type: &'static str,
}

/// How a call to a webhook ended.
#[derive(Debug)]
pub(crate) enum CallOutcome {
    /// The request was allowed.
    Allowed,
    /// It was rejected with this code.
    Denied(u16),
    /// The call failed, and so does the request.
    Failed,
    /// The call failed open.
    Ignored,
}

/// Records one phase of a plugin, or of the whole chain if `plugin` is `None`.
pub(crate) fn observe_step(
    plugin: Option<&'static str>,
    phase: AdmissionPhase,
    operation: Operation,
    rejected: bool,
    took: Duration,
) {
    let mut steps = STEPS[phase as usize][operation as usize].lock();
    steps.entry((plugin, rejected)).or_default().observe(&PLUGIN_BOUNDS, took.as_secs_f64());
}

/// Records a call to a webhook.
pub(crate) fn observe_webhook(
    name: &str,
    phase: AdmissionPhase,
    operation: Operation,
    outcome: &CallOutcome,
    took: Duration,
) {
    let rejection = match outcome {
        CallOutcome::Allowed | CallOutcome::Ignored => None,
        // The webhook chooses the code, so it is capped as in upstream.
        CallOutcome::Denied(code) => Some((operation.name(), "no_error", (*code).min(600))),
        CallOutcome::Failed => Some((operation.name(), "calling_webhook_error", 500)),
    };
    let mut webhooks = WEBHOOKS.lock();
    let counts = webhooks.entry((name.to_owned(), webhook_type(phase))).or_default();
    let durations = counts.durations.entry((operation.name(), rejection.is_some())).or_default();
    durations.observe(&WEBHOOK_BOUNDS, took.as_secs_f64());
    counts.failed_open += u64::from(matches!(outcome, CallOutcome::Ignored));
    if let Some(rejection) = rejection {
        *counts.rejections.entry(rejection).or_default() += 1;
    }
}

/// Removes the series of a webhook that no longer exists.
pub(crate) fn forget_webhook(name: &str, phase: AdmissionPhase) {
    WEBHOOKS.lock().remove(&(name.to_owned(), webhook_type(phase)));
}

/// Records the failed validations of a policy. As in upstream, those that pass are not counted.
pub(crate) fn observe_policy(
    policy: &str,
    binding: &str,
    actions: &Actions,
    result: &ValidationResult,
    took: Duration,
) {
    let observe = |action, message: &str| {
        let (policy, binding) = (policy.to_owned(), binding.to_owned());
        let check = PolicyCheck { policy, binding, action, error_type: error_type(message) };
        POLICIES.lock().entry(check).or_default().observe(&POLICY_BOUNDS, took.as_secs_f64());
    };
    for (action, label) in [("Deny", "deny"), ("Warn", "warn"), ("Audit", "audit")] {
        if actions.has(action) {
            result.denials.iter().for_each(|denial| observe(label, &denial.message));
        }
    }
    result.faults.iter().for_each(|fault| observe("deny", fault));
    result.ignored.iter().for_each(|fault| observe("allow", fault));
}

/// Removes the series of a binding that no longer applies.
pub(crate) fn forget_binding(policy: &str, binding: &str) {
    POLICIES.lock().retain(|check, _| check.policy != policy || check.binding != binding);
}

/// Upstream also derives this label from the message.
fn error_type(message: &str) -> &'static str {
    if message.starts_with("compilation") {
        "compile_error"
    } else if message.starts_with("validation failed due to running out of cost budget") {
        "out_of_budget"
    } else {
        "invalid_error"
    }
}

fn webhook_type(phase: AdmissionPhase) -> &'static str {
    if phase == AdmissionPhase::Mutating { "admit" } else { "validating" }
}

fn rejected_label(rejected: bool) -> (&'static str, &'static str) {
    ("rejected", if rejected { "true" } else { "false" })
}

/// Writes all families of admission metrics.
pub(super) fn write(out: &mut Exposition) {
    let help = "[STABLE] Latency of one phase of admission.";
    out.histograms("apiserver_admission_step_admission_duration_seconds", help, &PLUGIN_BOUNDS);
    write_steps(out, false);
    let help = "[STABLE] Latency of an admission plugin.";
    out.histograms("apiserver_admission_controller_admission_duration_seconds", help, &PLUGIN_BOUNDS);
    write_steps(out, true);
    write_webhooks(out);
    write_policies(out);
}

fn write_steps(out: &mut Exposition, of_plugins: bool) {
    for (phase, operation) in PHASES.into_iter().flat_map(|phase| OPERATIONS.map(|one| (phase, one))) {
        let kind = if phase == AdmissionPhase::Mutating { "admit" } else { "validate" };
        let steps = STEPS[phase as usize][operation as usize].lock().clone();
        for ((plugin, rejected), durations) in steps.iter().filter(|(step, _)| step.0.is_some() == of_plugins)
        {
            let mut labels = Vec::from_iter(plugin.map(|name| ("name", name)));
            labels.extend([("operation", operation.name()), rejected_label(*rejected), ("type", kind)]);
            durations.write(out, &labels);
        }
    }
}

fn write_webhooks(out: &mut Exposition) {
    let webhooks = WEBHOOKS.lock().clone();
    let help = "[STABLE] Latency of an admission webhook.";
    out.histograms("apiserver_admission_webhook_admission_duration_seconds", help, &WEBHOOK_BOUNDS);
    for ((name, kind), counts) in &webhooks {
        for ((operation, rejected), durations) in &counts.durations {
            let rejected = rejected_label(*rejected);
            durations.write(out, &[("name", name), ("operation", operation), rejected, ("type", kind)]);
        }
    }
    let help = "[ALPHA] Requests that a webhook rejected, or that failed because it could not be called.";
    out.family("apiserver_admission_webhook_rejection_count", Type::Counter, help);
    for ((name, kind), counts) in &webhooks {
        for (&(operation, error_type, code), count) in &counts.rejections {
            let code = code.to_string();
            let labels = [
                ("error_type", error_type),
                ("name", name),
                ("operation", operation),
                ("rejection_code", &code),
                ("type", kind),
            ];
            out.sample(&labels, *count as f64);
        }
    }
    let help = "[ALPHA] Requests that continued although a webhook could not be called.";
    out.family("apiserver_admission_webhook_fail_open_count", Type::Counter, help);
    for ((name, kind), counts) in webhooks.iter().filter(|(_, counts)| counts.failed_open > 0) {
        out.sample(&[("name", name), ("type", kind)], counts.failed_open as f64);
    }
}

fn write_policies(out: &mut Exposition) {
    let policies = POLICIES.lock().clone();
    let help = "[BETA] Failed validations of admission policies, by the action taken.";
    out.family("apiserver_validating_admission_policy_check_total", Type::Counter, help);
    policies.iter().for_each(|(check, durations)| out.sample(&check.labels(), durations.count() as f64));
    let help = "[BETA] Time to evaluate an admission policy, for each failed validation.";
    out.histograms("apiserver_validating_admission_policy_check_duration_seconds", help, &POLICY_BOUNDS);
    policies.iter().for_each(|(check, durations)| durations.write(out, &check.labels()));
}

impl PolicyCheck {
    fn labels(&self) -> [(&str, &str); 4] {
        [
            ("enforcement_action", self.action),
            ("error_type", self.error_type),
            ("policy", &self.policy),
            ("policy_binding", &self.binding),
        ]
    }
}
