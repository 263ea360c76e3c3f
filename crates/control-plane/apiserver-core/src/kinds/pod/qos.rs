//! Computes a pod's quality of service (QoS) class from its CPU and memory requests and limits.

use isopod_api::Value;
use isopod_api::quantity::Quantity;

use crate::kinds::shared::{at, list_at};

/// `Guaranteed`, `Burstable` or `BestEffort`.
///
/// If pod-level requests or limits are set, only they count.
pub fn qos_class(pod: &Value) -> &'static str {
    let whole = at(pod, "spec.resources").filter(|r| r.get("requests").or(r.get("limits")).is_some());
    let spec = match whole {
        Some(resources) => vec![Some(resources)],
        None => {
            let containers =
                list_at(pod, "spec.containers").iter().chain(list_at(pod, "spec.initContainers"));
            containers.map(|container| at(container, "resources")).collect()
        }
    };
    let (mut any, mut guaranteed) = (false, true);
    for resources in spec {
        let amount = |kind: &str, resource: &str| {
            let amount = resources?.get(kind)?.get(resource)?.as_str()?.parse::<Quantity>().ok()?;
            Some(amount).filter(|amount| !amount.is_zero())
        };
        for resource in ["cpu", "memory"] {
            let (request, limit) = (amount("requests", resource), amount("limits", resource));
            any |= request.is_some() || limit.is_some();
            guaranteed &= limit.is_some() && request == limit;
        }
    }
    match (any, guaranteed) {
        (false, _) => "BestEffort",
        (true, true) => "Guaranteed",
        (true, false) => "Burstable",
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use isopod_api::json;

    #[test]
    fn qos_class_follows_requests_and_limits() {
        let pod = |resources: Value| json!({"spec": {"containers": [{"resources": resources}]}});
        assert_eq!(qos_class(&pod(json!({}))), "BestEffort");
        assert_eq!(qos_class(&pod(json!({"requests": {"cpu": "1"}}))), "Burstable");
        let all = json!({"cpu": "1", "memory": "1Gi"});
        assert_eq!(qos_class(&pod(json!({"requests": all, "limits": all}))), "Guaranteed");
        let zero = json!({"cpu": "0", "memory": "0"});
        assert_eq!(qos_class(&pod(json!({"requests": zero, "limits": all}))), "Burstable");
        let mut whole = pod(json!({}));
        whole["spec"]["resources"] = json!({"requests": all, "limits": all});
        assert_eq!(qos_class(&whole), "Guaranteed");
    }
}
