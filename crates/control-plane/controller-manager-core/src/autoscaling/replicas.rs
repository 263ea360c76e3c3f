//! The HPA replica calculator: from pod metrics to a replica count.
//!
//! Values are in milli-units, as upstream. Unready pods and pods without a sample are ignored at first. If the
//! remaining pods call for scaling, the ignored ones are added back with the value that most dampens the change.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use isopod_api::kind::ApiObject;
use isopod_api::quantity::Quantity;
use isopod_api::view::QuantityString;
use isopod_api::view::core::{Pod, PodPhase};
use jiff::Timestamp;

use crate::pods;

use super::Settings;
use super::query::{Sample, Samples};
use super::requests;

/// Why no replica count can be calculated. The messages are upstream's and appear in conditions and events.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub(super) enum ReplicaError {
    #[error("no pods returned by selector while calculating replica count")]
    NoPods,
    #[error("did not receive metrics for targeted pods (pods might be unready)")]
    NoMetrics,
    #[error("no metrics returned matched known pods")]
    NoMatchingMetrics,
    #[error("unable to calculate ready pods: {0}")]
    ReadyPods(Box<ReplicaError>),
    #[error(transparent)]
    Request(#[from] requests::RequestError),
}

/// The relative deviations from the target within which no scaling happens.
#[derive(Clone, Copy, Debug)]
pub(super) struct Tolerances {
    pub(super) down: f64,
    pub(super) up: f64,
}

impl Tolerances {
    fn accept(self, ratio: f64) -> bool {
        1.0 - self.down <= ratio && ratio <= 1.0 + self.up
    }
}

/// The recommendation of one metric.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Recommendation {
    pub(super) replicas: i32,
    /// The average over the counted pods, or the total value.
    pub(super) usage: i64,
    /// The usage as a percentage of the pods' requests.
    pub(super) percent: Option<i32>,
}

/// Calculates replica counts from metric samples.
#[derive(Clone, Copy)]
pub(super) struct ReplicaCalculator<'a> {
    /// The workload's namespace.
    pub(super) namespace: &'a str,
    pub(super) pods: &'a [Arc<Pod>],
    /// The workload's `spec.replicas`.
    pub(super) replicas: i32,
    pub(super) tolerances: Tolerances,
    pub(super) settings: &'a Settings,
    pub(super) now: Timestamp,
}

/// Pods grouped by how their samples are treated.
#[derive(Default)]
struct Groups<'a> {
    ready: usize,
    unready: BTreeSet<&'a str>,
    missing: BTreeSet<&'a str>,
}

/// The target that samples are compared with.
enum Target<'a> {
    /// A percentage of what each pod requests.
    Percent(i32, &'a BTreeMap<String, i64>),
    /// An amount for each pod.
    QuantityString(i64),
}

impl Target<'_> {
    /// The ratio of usage to target, with the values for the status.
    fn ratio(&self, samples: &BTreeMap<&str, i64>) -> Result<(f64, i64, Option<i32>), ReplicaError> {
        let total: i64 = samples.values().fold(0, |sum, value| sum.saturating_add(*value));
        let count = i64::try_from(samples.len()).unwrap_or(i64::MAX).max(1);
        match self {
            Self::QuantityString(target) => {
                let usage = total / count;
                Ok((usage as f64 / *target as f64, usage, None))
            }
            Self::Percent(target, requests) => {
                let (mut total, mut requested, mut count) = (0_i64, 0_i64, 0_i64);
                for (pod, value) in samples {
                    let Some(request) = requests.get(*pod) else { continue };
                    total = total.saturating_add(*value);
                    requested = requested.saturating_add(*request);
                    count += 1;
                }
                if requested == 0 {
                    return Err(ReplicaError::NoMatchingMetrics);
                }
                let percent = i32::try_from(total.saturating_mul(100) / requested).unwrap_or(i32::MAX);
                Ok((f64::from(percent) / f64::from(*target), total / count.max(1), Some(percent)))
            }
        }
    }

    /// The usage assumed for a pod without a sample when scaling down.
    fn full(&self, pod: &str) -> i64 {
        match self {
            Self::QuantityString(target) => *target,
            Self::Percent(target, requests) => {
                requests.get(pod).copied().unwrap_or(0).saturating_mul(i64::from((*target).max(100))) / 100
            }
        }
    }
}

impl ReplicaCalculator<'_> {
    /// Keeps the average use of a resource at a percentage of its requests.
    pub(super) fn by_utilization(
        self,
        samples: &Samples,
        resource: &str,
        container: Option<&str>,
        percent: i32,
    ) -> Result<Recommendation, ReplicaError> {
        self.some_pods()?;
        let (counted, groups) = self.count(samples, resource)?;
        let mut requests = BTreeMap::new();
        for pod in self.pods {
            requests.insert(pod.name().to_owned(), requests::of_pod(pod, resource, container)?);
        }
        self.weigh(counted, &groups, &Target::Percent(percent, &requests))
    }

    /// Keeps the average of the pods' values at an amount. `resource` is empty for other metrics.
    pub(super) fn by_average(
        self,
        samples: &Samples,
        resource: &str,
        amount: i64,
    ) -> Result<Recommendation, ReplicaError> {
        self.some_pods()?;
        let (counted, groups) = self.count(samples, resource)?;
        self.weigh(counted, &groups, &Target::QuantityString(amount))
    }

    /// Keeps one value, which all pods share, at an amount.
    pub(super) fn by_value(self, value: i64, amount: i64) -> Result<Recommendation, ReplicaError> {
        let ratio = value as f64 / amount as f64;
        let wanted = |replicas| Ok(Recommendation { replicas, usage: value, percent: None });
        if self.replicas == 0 {
            return wanted(ratio.ceil() as i32);
        }
        if self.tolerances.accept(ratio) {
            return wanted(self.replicas);
        }
        self.some_pods().map_err(|error| ReplicaError::ReadyPods(Box::new(error)))?;
        let ready =
            self.pods.iter().filter(|pod| pods::phase(pod) == PodPhase::Running && pods::is_ready(pod));
        wanted((ratio * ready.count() as f64).ceil() as i32)
    }

    /// Keeps each pod's share of one value at an amount. `running` is the current number of replicas.
    pub(super) fn by_share(self, value: i64, amount: i64, running: i32) -> Recommendation {
        let ratio = value as f64 / (amount as f64 * f64::from(running));
        let replicas = match self.tolerances.accept(ratio) {
            true => running,
            false => (value as f64 / amount as f64).ceil() as i32,
        };
        let usage = if running == 0 { value } else { (value as f64 / f64::from(running)).ceil() as i64 };
        Recommendation { replicas, usage, percent: None }
    }

    fn some_pods(&self) -> Result<(), ReplicaError> {
        if self.pods.is_empty() {
            return Err(ReplicaError::NoPods);
        }
        Ok(())
    }

    /// The samples of ready pods, and the pod groups.
    fn count<'s>(
        &'s self,
        samples: &'s Samples,
        resource: &str,
    ) -> Result<(BTreeMap<&'s str, i64>, Groups<'s>), ReplicaError> {
        let mut counted: BTreeMap<&str, i64> =
            samples.iter().map(|(pod, sample)| (pod.as_str(), sample.value)).collect();
        let mut groups = Groups::default();
        for pod in self.pods {
            let name = pod.name();
            if pod.deleting() || pods::phase(pod) == PodPhase::Failed {
                counted.remove(name);
            } else if pods::phase(pod) == PodPhase::Pending {
                counted.remove(name);
                groups.unready.insert(name);
            } else if let Some(sample) = samples.get(name) {
                if resource == "cpu" && self.starts_up(pod, sample) {
                    counted.remove(name);
                    groups.unready.insert(name);
                } else {
                    groups.ready += 1;
                }
            } else {
                groups.missing.insert(name);
            }
        }
        if counted.is_empty() {
            return Err(ReplicaError::NoMetrics);
        }
        Ok((counted, groups))
    }

    /// Whether a pod's CPU sample reflects its startup and not its load.
    fn starts_up(&self, pod: &Pod, sample: &Sample) -> bool {
        let started = pod.status().start_time().get();
        let (Some(ready), Some(started)) = (pods::condition(pod, "Ready"), started) else { return true };
        let unready = ready.status() == "False";
        let since = ready.last_transition_time().get().unwrap_or(Timestamp::MIN);
        let after = |at: Timestamp, span: Duration| at.saturating_add(span).unwrap_or(Timestamp::MAX);
        if after(started, self.settings.cpu_initialization) > self.now {
            return unready || sample.at < after(since, sample.window);
        }
        unready && after(started, self.settings.initial_readiness_delay) > since
    }

    fn weigh<'s>(
        self,
        mut counted: BTreeMap<&'s str, i64>,
        groups: &Groups<'s>,
        target: &Target<'_>,
    ) -> Result<Recommendation, ReplicaError> {
        let (ratio, usage, percent) = target.ratio(&counted)?;
        let wanted = |replicas| Ok(Recommendation { replicas, usage, percent });
        let more_with_unready = !groups.unready.is_empty() && ratio > 1.0;
        if !more_with_unready && groups.missing.is_empty() {
            return match self.tolerances.accept(ratio) {
                true => wanted(self.replicas),
                false => wanted((ratio * groups.ready as f64).ceil() as i32),
            };
        }
        for pod in &groups.missing {
            if ratio < 1.0 {
                counted.insert(pod, target.full(pod));
            } else if ratio > 1.0 {
                counted.insert(pod, 0);
            }
        }
        if more_with_unready {
            counted.extend(groups.unready.iter().map(|pod| (*pod, 0)));
        }
        let (again, _, _) = target.ratio(&counted)?;
        let turned = (ratio < 1.0 && again > 1.0) || (ratio > 1.0 && again < 1.0);
        if self.tolerances.accept(again) || turned {
            return wanted(self.replicas);
        }
        let replicas = (again * counted.len() as f64).ceil() as i32;
        // The sample count may differ from the replica count; that must not reverse the scaling direction either.
        let turned = (again < 1.0 && replicas > self.replicas) || (again > 1.0 && replicas < self.replicas);
        wanted(if turned { self.replicas } else { replicas })
    }
}

/// A quantity in milli-units. The API server rejects quantities that do not parse.
pub(super) fn milli(amount: &QuantityString) -> i64 {
    amount.get().unwrap_or(Quantity::ZERO).milli_value()
}

#[cfg(test)]
mod tests;
