//! Chooses the pods that make room for a critical pod at admission.
//!
//! As upstream, a higher QoS class loses pods only for what the lower classes cannot free, and within a class the pod
//! that comes closest to covering the rest goes first. Fewer victims are preferred to smaller ones.

use isopod_api::view::core::Pod;
use isopod_rules::qos::QosClass;

use crate::admit::{self, Refusal, Shortfall};
use crate::pod_state::Ending;
use crate::resources::{self, Amounts};

/// The indexes in `others` of the pods to preempt. Each of `others` comes with whether it is static.
///
/// # Errors
/// Preempting every pod that `pod` outranks would not free enough.
pub fn victims(pod: &Pod, others: &[(&Pod, bool)], short: &[Shortfall]) -> Result<Vec<usize>, Refusal> {
    let requests = |(other, _): &(&Pod, bool)| {
        let mut amounts = resources::pod_requests(other);
        amounts.insert("pods".to_owned(), 1);
        amounts
    };
    let need = Need {
        missing: short.iter().map(|s| (s.resource.clone(), s.missing())).collect(),
        requests: others.iter().map(requests).collect(),
    };
    let [best_effort, burstable, guaranteed] = QosClass::ALL.map(|class| {
        let fits = |i: &usize| QosClass::of(others[*i].0) == class && outranks(pod, others[*i]);
        (0..others.len()).filter(fits).collect::<Vec<usize>>()
    });
    let left = need.after(&[&best_effort[..], &burstable, &guaranteed].concat());
    if !left.is_empty() {
        let list: String =
            left.iter().map(|(name, amount)| format!("(res: {name}, q: {amount}), ")).collect();
        return Err(admit::refuse(
            "UnexpectedAdmissionError",
            format_args!(
                "Unexpected error while attempting to recover from admission failure: preemption: error finding a \
                 set of pods to preempt: no set of running pods found to reclaim resources: [{list}]"
            ),
        ));
    }
    let guaranteed = need.cover(guaranteed, [&best_effort[..], &burstable].concat());
    let burstable = need.cover(burstable, [&best_effort[..], &guaranteed].concat());
    let best_effort = need.cover(best_effort, [&burstable[..], &guaranteed].concat());
    Ok([best_effort, burstable, guaranteed].concat())
}

/// How a victim is terminated.
#[must_use]
pub fn ending() -> Ending {
    Ending {
        reason: "Preempting".to_owned(),
        message: "Preempted in order to admit critical pod".to_owned(),
        grace_seconds: None,
        rejected: false,
        disruption: Some("Pod was preempted by Kubelet to accommodate a critical pod.".to_owned()),
    }
}

fn outranks(pod: &Pod, (other, is_static): (&Pod, bool)) -> bool {
    !admit::is_critical(other, is_static)
        || pod.spec().priority().zip(other.spec().priority()).is_some_and(|(own, other)| own > other)
}

/// What must be freed, and what each pod would free.
struct Need {
    missing: Amounts,
    requests: Vec<Amounts>,
}

impl Need {
    fn request(&self, pod: usize, resource: &str) -> i64 {
        self.requests[pod].get(resource).copied().unwrap_or(0)
    }

    /// What is still missing without these pods.
    fn after(&self, gone: &[usize]) -> Amounts {
        let mut left = self.missing.clone();
        left.retain(|name, amount| {
            *amount -= gone.iter().map(|pod| self.request(*pod, name)).sum::<i64>();
            *amount > 0
        });
        left
    }

    /// The sum of the squared shares of `left` that would remain without the pod.
    #[allow(clippy::cast_precision_loss, reason = "only ranks pods")]
    fn distance(&self, left: &Amounts, pod: usize) -> f64 {
        let share = |(name, amount): (&String, &i64)| {
            (amount - self.request(pod, name)).max(0) as f64 / *amount as f64
        };
        left.iter().map(share).map(|share| share * share).sum()
    }

    /// The candidates that free what is missing without the pods in `gone`.
    fn cover(&self, mut candidates: Vec<usize>, mut gone: Vec<usize>) -> Vec<usize> {
        let gone_before = gone.len();
        loop {
            let left = self.after(&gone);
            let size = |pod: usize| (self.request(pod, "memory"), self.request(pod, "cpu"));
            let best = candidates.iter().copied().min_by(|a, b| {
                self.distance(&left, *a).total_cmp(&self.distance(&left, *b)).then(size(*a).cmp(&size(*b)))
            });
            let Some(best) = best.filter(|_| !left.is_empty()) else { return gone.split_off(gone_before) };
            candidates.retain(|pod| *pod != best);
            gone.push(best);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use isopod_api::json;
    use isopod_api::view::View;
    use isopod_api::view::core::Node;

    fn pod(class: &str, milli: i64, priority: i32) -> Pod {
        let containers = json!([{"name": "c", "resources": {"requests": {"cpu": format!("{milli}m")}}}]);
        Pod::from_json(
            json!({"spec": {"priority": priority, "containers": containers}, "status": {"qosClass": class}}),
        )
    }

    #[test]
    fn preemption_picks_the_fewest_pods_of_the_lowest_qos_classes() {
        let pods = [
            pod("BestEffort", 0, 0),
            pod("Burstable", 100, 0),
            pod("Burstable", 300, 0),
            pod("Guaranteed", 400, 0),
            pod("Burstable", 200, 2_000_000_000),
        ];
        let others: Vec<(&Pod, bool)> = pods.iter().map(|pod| (pod, false)).collect();
        let chosen = |milli: i64, priority: i32, slots: &str| {
            let node = Node::from_json(json!({"status": {"allocatable": {"cpu": "1", "pods": slots}}}));
            let critical = pod("Burstable", milli, priority);
            let short = admit::shortfalls(&critical, &node, pods.iter());
            victims(&critical, &others, &short).map_err(|refusal| refusal.reason)
        };
        let (cluster, node) = (2_000_000_000, 2_000_001_000);
        assert_eq!(chosen(0, cluster, "5"), Ok(vec![0]));
        assert_eq!(chosen(50, cluster, "5"), Ok(vec![1]));
        assert_eq!(chosen(200, cluster, "9"), Ok(vec![2]));
        assert_eq!(chosen(400, cluster, "9"), Ok(vec![2, 1]));
        assert_eq!(chosen(450, cluster, "9"), Ok(vec![1, 3]));
        assert_eq!(chosen(900, cluster, "9"), Err("UnexpectedAdmissionError".to_owned()));
        assert_eq!(chosen(900, node, "9"), Ok(vec![2, 4, 3]));
    }
}
