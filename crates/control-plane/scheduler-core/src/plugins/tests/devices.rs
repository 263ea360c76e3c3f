//! Pods with ResourceClaims.

use super::storage::object;
use super::*;

/// Node `a` has a device of class `small` and `b` one of class `large`. The pod uses the one claim.
fn with_claim(spec: Value, status: Value) -> (Cache, PodInfo) {
    let mut cache = cluster(&[node("a", json!({})), node("b", json!({}))]);
    for (node, class) in [("a", "small"), ("b", "large")] {
        let selectors = json!([{"cel": {"expression": format!("device.driver == '{class}'")}}]);
        cache
            .set_device_class(object(json!({"metadata": {"name": class}, "spec": {"selectors": selectors}})));
        cache.devices.set_slice(object(
            json!({"metadata": {"name": node}, "spec": {"driver": class, "nodeName": node,
            "pool": {"name": node, "generation": 1, "resourceSliceCount": 1}, "devices": [{"name": "d"}]}}),
        ));
    }
    let metadata = json!({"name": "c", "namespace": "d", "uid": "c"});
    cache.devices.set_claim(object(json!({"metadata": metadata, "spec": spec, "status": status})));
    (cache, pod(json!({"containers": [], "resourceClaims": [{"name": "c", "resourceClaimName": "c"}]})))
}

#[test]
fn the_node_with_the_first_alternative_wins() {
    for (classes, want) in [(["large", "small"], "b"), (["small", "large"], "a")] {
        let alternatives = classes.map(|class| json!({"name": class, "deviceClassName": class})).to_vec();
        let spec = json!({"devices": {"requests": [{"name": "r", "firstAvailable": alternatives}]}});
        let (mut cache, pod) = with_claim(spec, json!({}));
        assert_eq!(decide(&mut cache, &pod), Ok(want.into()));
    }
}

#[test]
fn allocation_that_failed_to_bind_is_marked_for_deallocation() {
    let (mut cache, pod) = with_claim(json!({}), json!({"allocation": {}}));
    assert!(decide(&mut cache, &pod).is_ok() && cache.devices.idle(&pod, cache.nodes()).is_none());
    cache.devices.find_failed(&pod, |_| true);
    let why = "0/2 nodes are available: 2 resourceclaim not available on the node.";
    assert_eq!(decide(&mut cache, &pod), Err(why.into()));
    assert!(cache.devices.idle(&pod, cache.nodes()).is_some());
}

#[test]
fn selector_error_on_one_node_aborts_the_scheduling_attempt() {
    let expression = "device.driver == 'small' || device.attributes['large'].fast";
    let request = json!({"deviceClassName": "any", "selectors": [{"cel": {"expression": expression}}]});
    let (mut cache, pod) =
        with_claim(json!({"devices": {"requests": [{"name": "r", "exactly": request}]}}), json!({}));
    cache.set_device_class(object(json!({"metadata": {"name": "any"}, "spec": {}})));
    let Outcome::Unschedulable(unfit) = schedule(&default_profile(), &mut cache, &pod, &mut 0, &mut |_| 0)
    else {
        panic!("the pod was placed");
    };
    let why = "running \"DynamicResources\" filter plugin: \
               claim d/c: selector #0: CEL runtime error: no such key: fast";
    assert_eq!((unfit.message.as_str(), unfit.aborted), (why, true));
    allocate(&mut cache, "large", "b", "d");
    assert_eq!(decide(&mut cache, &pod), Ok("a".into()), "a device in use is not evaluated");
}

/// Adds a claim that holds a device.
fn allocate(cache: &mut Cache, driver: &str, pool: &str, device: &str) {
    let result = json!({"request": "r", "driver": driver, "pool": pool, "device": device});
    cache.devices.set_claim(object(json!({"metadata": {"name": "other", "namespace": "d"}, "spec": {},
        "status": {"allocation": {"devices": {"results": [result]}}}})));
}

#[test]
fn extended_resources_from_device_classes_are_scored() {
    let mut cache = cluster(&[node("a", json!({})), node("b", json!({}))]);
    let class = json!({"metadata": {"name": "gpu"}, "spec": {"extendedResourceName": "example.com/gpu"}});
    cache.set_device_class(object(class));
    for node in ["a", "b"] {
        let pool = json!({"name": node, "generation": 1, "resourceSliceCount": 1});
        cache.devices.set_slice(object(json!({"metadata": {"name": node},
            "spec": {"driver": "gpu", "nodeName": node, "pool": pool, "devices": [{"name": "d0"}, {"name": "d1"}]}})));
    }
    let strategy = json!({"type": "MostAllocated", "resources": [{"name": "example.com/gpu"}]});
    let args = [("NodeResourcesFit".to_owned(), json!({"scoringStrategy": strategy}))].into();
    let packing = profile(&ProfileOptions { args, ..ProfileOptions::default() }).expect("a profile");
    let pod =
        pod(json!({"containers": [{"name": "c", "resources": {"requests": {"example.com/gpu": "1"}}}]}));
    for fuller in ["b", "a"] {
        allocate(&mut cache, "gpu", fuller, "d0");
        let outcome = schedule(&packing, &mut cache, &pod, &mut 0, &mut |_| 0);
        assert_eq!(outcome, Outcome::Bind { node: fuller.into() });
    }
}
