//! Tests of `convert`.

use super::*;
use crate::json;

/// Decodes an object, checks that it round-trips through another version, and returns it in that version.
fn round_trip(value: Value, to: (&str, &str)) -> Value {
    let (group, version) = object::split_api_version(value["apiVersion"].as_str().unwrap());
    let kind = facts::builtin().kind(group, version, value["kind"].as_str().unwrap()).unwrap();
    let value = codec::normalize(value.clone(), &kind.schema, FieldValidation::Strict).unwrap().value;
    let there = convert(value.clone(), to.0, to.1).unwrap();
    assert_eq!(convert(there.clone(), group, version).unwrap(), value);
    there
}

#[test]
fn events_round_trip_between_api_groups() {
    let event = json!({"apiVersion": "v1", "kind": "Event", "metadata": {"name": "x"}, "message": "m", "count": 2,
        "involvedObject": {"kind": "Pod"}, "source": {"component": "kubelet"}});
    let there = round_trip(event, ("events.k8s.io", "v1"));
    assert_eq!((&there["note"], &there["deprecatedCount"]), (&json!("m"), &json!(2)));
    assert_eq!(there["regarding"], json!({"kind": "Pod"}));
    assert_eq!(there["apiVersion"], "events.k8s.io/v1");
}

#[test]
fn hpas_round_trip_between_v2_and_v1() {
    let spec = json!({"scaleTargetRef": {"kind": "Deployment", "name": "x"}, "maxReplicas": 3, "metrics": [
        {"type": "Pods", "pods": {"metric": {"name": "rate"}, "target": {"type": "AverageValue", "averageValue": "1k"}}},
        {"type": "Resource", "resource": {"name": "cpu", "target": {"type": "Utilization", "averageUtilization": 70}}}],
        "behavior": {"scaleDown": {"selectPolicy": "Min", "policies": [{"type": "Pods", "value": 1, "periodSeconds": 9}]}}});
    let autoscaler = json!({"apiVersion": "autoscaling/v2", "kind": "HorizontalPodAutoscaler",
        "metadata": {"name": "x", "annotations": {"a": "b"}}, "spec": spec,
        "status": {"currentMetrics": [{"type": "Resource", "resource":
            {"name": "cpu", "current": {"averageUtilization": 5, "averageValue": "10m"}}}],
            "conditions": [{"type": "AbleToScale", "status": "True"}]}});
    let there = round_trip(autoscaler, ("autoscaling", "v1"));
    assert_eq!(there["spec"]["targetCPUUtilizationPercentage"], 70);
    assert_eq!(there["status"]["currentCPUUtilizationPercentage"], 5);
    assert_eq!(
        there["metadata"]["annotations"]["autoscaling.alpha.kubernetes.io/metrics"],
        r#"[{"pods":{"metricName":"rate","targetAverageValue":"1k"},"type":"Pods"}]"#
    );
}

#[test]
fn resource_claims_and_slices_round_trip_between_versions() {
    let claim = json!({"apiVersion": "resource.k8s.io/v1beta1", "kind": "ResourceClaim", "metadata": {},
        "spec": {"devices": {"requests": [{"name": "a", "deviceClassName": "gpu", "count": 2}]}}});
    let there = round_trip(claim, ("resource.k8s.io", "v1"));
    assert_eq!(
        there["spec"]["devices"]["requests"][0]["exactly"],
        json!({"deviceClassName": "gpu", "count": 2})
    );
    let slice = json!({"apiVersion": "resource.k8s.io/v1", "kind": "ResourceSlice", "metadata": {},
        "spec": {"driver": "d", "pool": {"name": "p", "generation": 1, "resourceSliceCount": 1},
            "devices": [{"name": "a", "attributes": {"x": {"int": 1}}}]}});
    let there = round_trip(slice, ("resource.k8s.io", "v1beta1"));
    assert_eq!(there["spec"]["devices"][0]["basic"]["attributes"], json!({"x": {"int": 1}}));
}

#[test]
fn kinds_of_v1_37_convert_between_their_versions() {
    use crate::release::{Release, Selection};
    isopod_testkit::own_process!();
    Selection::of(Release::V1_37).apply();
    let request = |version: &str, spec: Value| json!({"apiVersion": format!("certificates.k8s.io/{version}"), "kind": "PodCertificateRequest", "spec": spec});
    round_trip(request("v1", json!({"stubPKCS10Request": "eA=="})), ("certificates.k8s.io", "v1beta1"));
    let deprecated = request("v1beta1", json!({"podName": "p", "pkixPublicKey": "eA=="}));
    let shown = convert(deprecated, "certificates.k8s.io", "v1").unwrap();
    assert_eq!((&shown["spec"]["podName"], shown["spec"].get("pkixPublicKey")), (&json!("p"), None));

    let derived = json!([{"name": "a.b/c", "expression": "1"}]);
    let claim = json!({"apiVersion": "resource.k8s.io/v1beta1", "kind": "ResourceClaim", "metadata": {},
        "spec": {"devices": {"requests": [{"name": "a", "deviceClassName": "gpu", "derivedAttributes": derived}]}}});
    let there = round_trip(claim, ("resource.k8s.io", "v1"));
    assert_eq!(there["spec"]["devices"]["requests"][0]["exactly"]["derivedAttributes"], derived);
}

#[test]
fn crds_round_trip_between_v1_and_v1beta1() {
    let version = |name: &str, column: &str| {
        json!({"name": name, "served": true, "storage": name == "v1", "subresources": {"status": {}},
            "schema": {"openAPIV3Schema": {"type": "object"}},
            "additionalPrinterColumns": [{"name": "A", "type": "string", "jsonPath": column}]})
    };
    let webhook = json!({"clientConfig": {"url": "https://example.com"}, "conversionReviewVersions": ["v1"]});
    let definition = json!({"apiVersion": "apiextensions.k8s.io/v1", "kind": "CustomResourceDefinition", "spec": {
        "versions": [version("v1", ".a"), version("v2", ".b")],
        "conversion": {"strategy": "Webhook", "webhook": webhook}}});
    let spec = &round_trip(definition, ("apiextensions.k8s.io", "v1beta1"))["spec"];
    assert_eq!((&spec["version"], &spec["preserveUnknownFields"]), (&json!("v1"), &json!(false)));
    assert_eq!(spec["validation"], json!({"openAPIV3Schema": {"type": "object"}}));
    let own = json!({"name": "v2", "served": true, "storage": false,
        "additionalPrinterColumns": [{"name": "A", "type": "string", "JSONPath": ".b"}]});
    assert_eq!(spec["versions"][1], own);
    assert_eq!(spec["conversion"]["webhookClientConfig"]["url"], "https://example.com");
}

#[test]
fn ingresses_round_trip_between_v1_and_v1beta1() {
    let path = json!({"backend": {"service": {"name": "b", "port": {"name": "http"}}}});
    let ingress = json!({"apiVersion": "networking.k8s.io/v1", "kind": "Ingress", "spec": {
        "defaultBackend": {"service": {"name": "a", "port": {"number": 80}}}, "rules": [{"http": {"paths": [path]}}]}});
    let spec = &round_trip(ingress, ("extensions", "v1beta1"))["spec"];
    assert_eq!(spec["backend"], json!({"serviceName": "a", "servicePort": 80}));
    assert_eq!(
        spec["rules"][0]["http"]["paths"][0]["backend"],
        json!({"serviceName": "b", "servicePort": "http"})
    );
}

#[test]
fn a_lossless_conversion_refuses_to_drop_a_field() {
    let slice =
        json!({"apiVersion": "discovery.k8s.io/v1", "kind": "EndpointSlice", "endpoints": [{"zone": "a"}]});
    let error = convert_lossless(slice, "discovery.k8s.io", "v1beta1").unwrap_err();
    assert_eq!(error.to_string(), "strict decoding error: unknown field \"endpoints[0].zone\"");
}

#[test]
fn conversion_to_an_unregistered_version_is_refused() {
    let error = convert(json!({"apiVersion": "v1", "kind": "Pod"}), "apps", "v1").unwrap_err();
    assert_eq!(error.to_string(), "no kind \"Pod\" is registered for version \"apps/v1\"");
}
