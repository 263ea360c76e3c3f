//! A pod's quality of service (QoS) class, from its CPU and memory requests and limits.
//!
//! The pod must be defaulted, so that a limit has a request. Difference from upstream: an empty `spec.resources` counts
//! as unset, and does not make the pod BestEffort.

use isopod_api::resource_list::ResourceList;
use k8s_openapi::api::core::v1::Pod;

use crate::resources::{Kind, SpecView, has_pod_level};

/// A QoS class. They are ordered from the first to be evicted to the last.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum QosClass {
    /// No requests or limits.
    BestEffort,
    /// Some requests or limits.
    Burstable,
    /// Every request equals its limit.
    Guaranteed,
}

impl QosClass {
    /// All classes, in order.
    pub const ALL: [Self; 3] = [Self::BestEffort, Self::Burstable, Self::Guaranteed];

    /// The class in the pod's status, or else the computed one.
    pub fn of(pod: &Pod) -> Self {
        let recorded = pod.status.as_ref().and_then(|status| status.qos_class.as_deref());
        let recorded = Self::ALL.into_iter().find(|class| recorded == Some(class.name()));
        recorded.or_else(|| pod.spec.as_ref().map(Self::compute)).unwrap_or(Self::BestEffort)
    }

    /// Computes the class of a pod's spec. If pod-level requests or limits are set, only they count.
    pub fn compute<S: SpecView>(spec: &S) -> Self {
        let (mut any, mut guaranteed) = (false, true);
        let mut visit = |requests: Option<&S::List>, limits: Option<&S::List>| {
            let (requests, limits) = (ResourceList::parse(requests), ResourceList::parse(limits));
            for name in ["cpu", "memory"] {
                let request = requests.get(name).filter(|amount| amount.signum() > 0);
                let limit = limits.get(name).filter(|amount| amount.signum() > 0);
                any |= request.is_some() || limit.is_some();
                guaranteed &= limit.is_some() && request == limit;
            }
        };
        if has_pod_level(spec) {
            visit(spec.pod_level(Kind::Requests), spec.pod_level(Kind::Limits));
        } else {
            for container in spec.containers().iter().chain(spec.init_containers()) {
                visit(S::declared(container, Kind::Requests), S::declared(container, Kind::Limits));
            }
        }
        match (any, guaranteed) {
            (false, _) => Self::BestEffort,
            (true, true) => Self::Guaranteed,
            (true, false) => Self::Burstable,
        }
    }

    /// The value of `status.qosClass`.
    pub fn name(self) -> &'static str {
        match self {
            Self::BestEffort => "BestEffort",
            Self::Burstable => "Burstable",
            Self::Guaranteed => "Guaranteed",
        }
    }
}

#[cfg(test)]
mod tests {
    use isopod_api::object::typed;
    use isopod_api::{Value, json};
    use proptest::prelude::*;

    use super::QosClass::{BestEffort, Burstable, Guaranteed};
    use super::*;
    use crate::arbitrary;

    fn guaranteed() -> Value {
        json!({"requests": {"cpu": "1", "memory": "1Gi"}, "limits": {"cpu": "1000m", "memory": "1Gi"}})
    }

    #[test]
    fn qos_class_follows_cpu_and_memory_requests_and_limits() {
        let (both, zero) = (json!({"cpu": "1", "memory": "1Gi"}), json!({"cpu": "0", "memory": "0"}));
        let extended = json!({"example.com/x": "1"});
        for (resources, want) in [
            (vec![json!({})], BestEffort),
            (vec![json!({"requests": zero, "limits": zero})], BestEffort),
            (vec![json!({"requests": extended, "limits": extended})], BestEffort),
            (vec![json!({"requests": {"cpu": "100m"}})], Burstable),
            (vec![json!({"requests": zero, "limits": both})], Burstable),
            (vec![json!({"limits": both})], Burstable),
            (vec![guaranteed(), json!({})], Burstable),
            (vec![guaranteed(), guaranteed()], Guaranteed),
        ] {
            let containers: Vec<Value> = resources.iter().map(|own| json!({"resources": own})).collect();
            assert_eq!(QosClass::compute(&json!({"containers": containers})), want, "{containers:?}");
            assert_eq!(QosClass::compute(&json!({"initContainers": containers})), want, "{containers:?}");
        }
    }

    #[test]
    fn defaulted_pod_with_only_limits_is_guaranteed() {
        let limits = json!({"limits": {"cpu": "1", "memory": "1Gi"}});
        let mut pod = json!({"spec": {"containers": [{"name": "c", "resources": limits}]}});
        isopod_api::defaults::apply("", "v1", "Pod", &mut pod);
        assert_eq!(QosClass::compute(&pod["spec"]), Guaranteed);
    }

    #[test]
    fn pod_level_resources_decide_the_class_unless_empty() {
        let class = |pod_level: Value, container: Value| {
            QosClass::compute(&json!({"resources": pod_level, "containers": [{"resources": container}]}))
        };
        assert_eq!(class(guaranteed(), json!({})), Guaranteed);
        assert_eq!(class(json!({"requests": {"cpu": "2"}}), guaranteed()), Burstable);
        assert_eq!(class(json!({}), guaranteed()), Guaranteed);
    }

    #[test]
    fn recorded_class_takes_precedence() {
        let pod: Pod =
            typed(&json!({"spec": {"containers": []}, "status": {"qosClass": "Burstable"}})).unwrap();
        assert_eq!((QosClass::of(&pod), QosClass::of(&Pod::default())), (Burstable, BestEffort));
    }

    proptest! {
        #[test]
        fn typed_and_untyped_pods_have_the_same_qos_class(value in arbitrary::pod()) {
            let pod: Pod = typed(&value).unwrap();
            prop_assert_eq!(QosClass::of(&pod), QosClass::compute(&value["spec"]));
        }
    }
}
