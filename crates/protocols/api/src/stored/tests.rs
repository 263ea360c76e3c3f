//! Tests of `stored`.

use super::*;
use crate::facts::KindFacts;
use crate::json;
use crate::schema::{Node, Ty};

const CRD: (&str, &str, &str) = ("apiextensions.k8s.io", "v1", "CustomResourceDefinition");

fn kind_of(object: &Value) -> &'static KindFacts {
    let (group, version) = object::split_api_version(object["apiVersion"].as_str().unwrap());
    facts::builtin().kind(group, version, object["kind"].as_str().unwrap()).unwrap()
}

/// Stores an object as JSON and as protobuf, and reads both in the version `to`: they must agree.
fn read(object: &Value, to: &str) -> Value {
    let kind = kind_of(object);
    let (group, version) = object::split_api_version(to);
    let object = codec::normalize(object.clone(), &kind.schema, FieldValidation::Strict).unwrap().value;
    let [from_json, from_proto] = [object.to_json(), proto::encode(kind, &object)].map(|bytes| {
        decode(&bytes, (group, version, kind.kind), IpFamily::V6)
            .unwrap_or_else(|error| panic!("{}: {error}", kind.kind))
    });
    assert_eq!(from_json, from_proto);
    assert_eq!(from_json["apiVersion"], to);
    from_json
}

/// A value in which every field is set, down to a depth that ends recursive types.
fn filled(node: Node<'_>, depth: usize) -> Value {
    match node.ty() {
        Ty::Bool => true.into(),
        Ty::Int32 | Ty::Int64 | Ty::Double | Ty::IntOrString => 7.into(),
        Ty::String => "text".into(),
        Ty::Bytes => "dGV4dA==".into(),
        Ty::Quantity => "7".into(),
        Ty::Time => "2020-01-01T00:00:00Z".into(),
        Ty::MicroTime => "2020-01-01T00:00:00.000001Z".into(),
        Ty::Wrapped => json!(["text"]),
        Ty::FieldsV1 | Ty::Raw | Ty::Json | Ty::Any => json!({"any": 7}),
        Ty::SchemaOrArray | Ty::SchemaOrBool | Ty::SchemaOrStrings => json!({"type": "string"}),
        Ty::List(_) => json!([filled(node.element().unwrap(), depth)]),
        Ty::Map(_) => json!({"key": filled(node.element().unwrap(), depth)}),
        Ty::Struct(_) => {
            let depth = depth + usize::from(node.name() == Some("JSONSchemaProps"));
            let fields = node.fields().filter(|_| depth < 2);
            Value::Object(
                fields.map(|field| (field.json().to_owned(), filled(field.node(), depth))).collect::<Map>(),
            )
        }
    }
}

#[test]
fn every_field_of_every_version_of_every_stored_kind_is_converted() {
    let facts = facts::builtin();
    let mut converted = 0;
    for resource in facts.resources().iter().filter(|resource| resource.verbs.contains(&"watch")) {
        let to = object::api_version(&resource.storage_group, &resource.storage_version);
        for kind in facts.kinds().iter().filter(|kind| kind.kind == resource.kind) {
            let mut object = filled(kind.schema.root(), 0);
            object["apiVersion"] = object::api_version(kind.group, kind.version).into();
            object["kind"] = kind.kind.into();
            converted += usize::from(object["apiVersion"] != *to);
            read(&object, &to);
        }
    }
    assert!(converted > 70, "{converted}");
}

#[test]
fn v1beta1_crd_top_level_fields_are_copied_to_each_version() {
    let schema = json!({"openAPIV3Schema": {"type": "object", "properties": {"spec": {"type": "object"}}}});
    let definition = json!({"apiVersion": "apiextensions.k8s.io/v1beta1", "kind": "CustomResourceDefinition", "spec": {
        "group": "example.com", "version": "v1", "names": {"plural": "things", "kind": "Thing"}, "scope": "Cluster",
        "versions": [{"name": "v1", "served": true, "storage": true}, {"name": "v2", "served": true, "storage": false}],
        "validation": schema, "subresources": {"status": {}}, "selectableFields": [{"jsonPath": ".spec.a"}],
        "additionalPrinterColumns": [{"name": "A", "type": "string", "JSONPath": ".spec.a"}],
        "conversion": {"strategy": "Webhook", "webhookClientConfig": {"service": {"namespace": "n", "name": "s"}}},
        "preserveUnknownFields": false}});
    let spec = &read(&definition, "apiextensions.k8s.io/v1")["spec"];
    let version = |name: &str| {
        json!({"name": name, "served": true, "storage": name == "v1", "schema": schema, "subresources": {"status": {}},
            "selectableFields": [{"jsonPath": ".spec.a"}],
            "additionalPrinterColumns": [{"name": "A", "type": "string", "jsonPath": ".spec.a"}]})
    };
    assert_eq!(spec["versions"], json!([version("v1"), version("v2")]));
    let webhook = json!({"clientConfig": {"service": {"namespace": "n", "name": "s", "port": 443}},
        "conversionReviewVersions": ["v1beta1"]});
    assert_eq!(spec["conversion"], json!({"strategy": "Webhook", "webhook": webhook}));
    assert_eq!(spec.get("preserveUnknownFields"), None);
}

#[test]
fn a_crd_from_before_pruning_preserves_unknown_fields() {
    let definition = json!({"apiVersion": "apiextensions.k8s.io/v1beta1", "kind": "CustomResourceDefinition",
        "spec": {"group": "example.com", "version": "v1", "names": {"plural": "things", "kind": "Thing"}}});
    let definition = read(&definition, "apiextensions.k8s.io/v1");
    let names = json!({"plural": "things", "singular": "thing", "kind": "Thing", "listKind": "ThingList"});
    let spec = json!({"group": "example.com", "names": names, "scope": "Namespaced", "preserveUnknownFields": true,
        "versions": [{"name": "v1", "served": true, "storage": true}], "conversion": {"strategy": "None"}});
    assert_eq!(definition["spec"], spec);
    assert_eq!(definition["status"]["storedVersions"], json!(["v1"]));
}

#[test]
fn the_deepest_schema_that_json_can_have_is_read_from_protobuf() {
    let nested = |levels: usize| {
        let schema = (0..levels).fold(json!({"type": "string"}), |items, _| json!({"items": items}));
        json!({"apiVersion": "apiextensions.k8s.io/v1", "kind": "CustomResourceDefinition",
            "spec": {"versions": [{"name": "v1", "schema": {"openAPIV3Schema": schema}}]}})
    };
    // The CRD itself takes six levels.
    let deepest = proto::DEPTH_MAX - 6;
    read(&nested(deepest), "apiextensions.k8s.io/v1");
    let too_deep = nested(deepest + 1);
    assert!(is_too_deep(&too_deep) && !is_too_deep(&nested(deepest)));
    let error = decode(&proto::encode(kind_of(&too_deep), &too_deep), CRD, IpFamily::V4).unwrap_err();
    assert!(error.to_string().contains("nested too deeply"), "{error}");
}

#[test]
fn objects_stored_in_old_versions_keep_their_semantics() {
    const PDB_LABEL: &str = "pdb.kubernetes.io/deprecated-v1beta1-empty-selector-match";
    const ZERO: &str = "flowcontrol.k8s.io/v1beta3-preserve-zero-concurrency-shares";
    let flow = "flowcontrol.apiserver.k8s.io";
    let limited = json!({"spec": {"limited": {}}});
    let marked = json!({"metadata": {"annotations": {ZERO: ""}}, "spec": {"limited": {}}});
    let shares = "/spec/limited/nominalConcurrencyShares";
    let topology = json!({"topology.kubernetes.io/zone": "z", "kubernetes.io/hostname": "n", "rack": "r"});
    let template = json!({"spec": {"template": {"metadata": {"labels": {"a": "b"}}}}});
    let hook = json!({"webhooks": [{"name": "w"}]});
    let hooks = "admissionregistration.k8s.io";
    #[rustfmt::skip]
    let cases = [
        ("policy/v1beta1", "policy", "PodDisruptionBudget", json!({"spec": {"selector": {}}}),
            "/spec/selector", json!({"matchExpressions": [{"key": PDB_LABEL, "operator": "Exists"}]})),
        ("policy/v1beta1", "policy", "PodDisruptionBudget",
            json!({"spec": {"selector": {"matchExpressions": [{"key": PDB_LABEL, "operator": "DoesNotExist"}]}}}),
            "/spec/selector", json!({})),
        ("extensions/v1beta1", "networking.k8s.io", "Ingress",
            json!({"spec": {"rules": [{"http": {"paths": [{"backend": {"serviceName": "s", "servicePort": 80}}]}}]}}),
            "/spec/rules/0/http/paths/0",
            json!({"pathType": "ImplementationSpecific", "backend": {"service": {"name": "s", "port": {"number": 80}}}})),
        ("networking.k8s.io/v1beta1", "networking.k8s.io", "Ingress",
            json!({"spec": {"backend": {"resource": {"kind": "K", "name": "n"}}}}),
            "/spec/defaultBackend", json!({"resource": {"apiGroup": null, "kind": "K", "name": "n"}})),
        ("discovery.k8s.io/v1beta1", "discovery.k8s.io", "EndpointSlice",
            json!({"endpoints": [{"addresses": ["192.0.2.1"], "nodeName": "n", "topology": topology}]}), "/endpoints/0",
            json!({"addresses": ["192.0.2.1"], "conditions": {}, "nodeName": "n", "zone": "z", "deprecatedTopology": {"rack": "r"}})),
        ("flowcontrol.apiserver.k8s.io/v1beta2", flow, "PriorityLevelConfiguration",
            json!({"spec": {"limited": {"assuredConcurrencyShares": 5}}}), shares, json!(5)),
        ("flowcontrol.apiserver.k8s.io/v1beta1", flow, "PriorityLevelConfiguration", limited.clone(), shares, json!(30)),
        ("flowcontrol.apiserver.k8s.io/v1beta3", flow, "PriorityLevelConfiguration", limited, shares, json!(30)),
        ("flowcontrol.apiserver.k8s.io/v1beta3", flow, "PriorityLevelConfiguration", marked.clone(), shares, json!(0)),
        ("flowcontrol.apiserver.k8s.io/v1beta3", flow, "PriorityLevelConfiguration", marked, "/metadata", json!({})),
        ("admissionregistration.k8s.io/v1beta1", hooks, "MutatingWebhookConfiguration", hook, "/webhooks/0",
            json!({"name": "w", "clientConfig": {}, "failurePolicy": "Ignore", "matchPolicy": "Exact", "sideEffects": "Unknown",
                "timeoutSeconds": 30, "admissionReviewVersions": ["v1beta1"], "reinvocationPolicy": "Never",
                "namespaceSelector": {}, "objectSelector": {}})),
        ("extensions/v1beta1", "apps", "Deployment", template.clone(), "/spec/revisionHistoryLimit", json!(i32::MAX)),
        ("apps/v1beta1", "apps", "Deployment", template.clone(), "/spec/selector", json!({"matchLabels": {"a": "b"}})),
        ("apps/v1beta1", "apps", "StatefulSet", template, "/spec/updateStrategy", json!({"type": "OnDelete"})),
        ("extensions/v1beta1", "apps", "DaemonSet", json!({"spec": {"templateGeneration": 4}}),
            "/metadata/annotations", json!({"deprecated.daemonset.template.generation": "4"})),
        ("rbac.authorization.k8s.io/v1alpha1", "rbac.authorization.k8s.io", "RoleBinding",
            json!({"subjects": [{"kind": "User", "apiVersion": "v1", "name": "*"}]}), "/subjects/0",
            json!({"kind": "Group", "apiGroup": "rbac.authorization.k8s.io", "name": "system:authenticated"})),
        ("apiregistration.k8s.io/v1beta1", "apiregistration.k8s.io", "APIService",
            json!({"spec": {"service": {"name": "s"}}}), "/spec/service", json!({"name": "s", "port": 443})),
    ];
    for (from, group, kind, mut object, pointer, expected) in cases {
        (object["apiVersion"], object["kind"]) = (from.into(), kind.into());
        let read = read(&object, &format!("{group}/v1"));
        assert_eq!(read.pointer(pointer), Some(&expected), "{kind} in {from}");
    }
}

#[test]
fn an_hpa_in_v1_has_its_metrics_and_behavior_in_annotations() {
    let metrics = json!([
        {"type": "External", "external": {"metricName": "e", "targetValue": "1", "targetAverageValue": "2"}},
        {"type": "Object", "object": {"target": {"kind": "K", "name": "n"}, "metricName": "o", "targetValue": "0",
            "averageValue": "3"}}]);
    let behavior = json!({"ScaleUp": null, "ScaleDown": {"StabilizationWindowSeconds": 9, "SelectPolicy": "Min",
        "Policies": [{"Type": "Pods", "Value": 1, "PeriodSeconds": 5}], "Tolerance": null}});
    let annotations = json!({"autoscaling.alpha.kubernetes.io/metrics": metrics.to_string(),
        "autoscaling.alpha.kubernetes.io/behavior": behavior.to_string()});
    let autoscaler = json!({"apiVersion": "autoscaling/v1", "kind": "HorizontalPodAutoscaler",
        "metadata": {"annotations": annotations}, "spec": {"maxReplicas": 3, "targetCPUUtilizationPercentage": 70}});
    let autoscaler = read(&autoscaler, "autoscaling/v2");
    assert_eq!(autoscaler["metadata"], json!({}));
    let expected = json!([
        {"type": "External", "external": {"metric": {"name": "e"},
            "target": {"type": "Value", "value": "1", "averageValue": "2"}}},
        {"type": "Object", "object": {"describedObject": {"kind": "K", "name": "n"}, "metric": {"name": "o"},
            "target": {"type": "AverageValue", "averageValue": "3"}}},
        {"type": "Resource", "resource": {"name": "cpu", "target": {"type": "Utilization", "averageUtilization": 70}}}]);
    assert_eq!(autoscaler["spec"]["metrics"], expected);
    let down = json!({"stabilizationWindowSeconds": 9, "selectPolicy": "Min",
        "policies": [{"type": "Pods", "value": 1, "periodSeconds": 5}]});
    assert_eq!(autoscaler["spec"]["behavior"]["scaleDown"], down);
}

#[test]
fn a_pvc_gets_its_phase_and_both_data_sources() {
    let claim =
        |spec: Value| read(&json!({"apiVersion": "v1", "kind": "PersistentVolumeClaim", "spec": spec}), "v1");
    let source = json!({"apiGroup": null, "kind": "PersistentVolumeClaim", "name": "origin"});
    let old = claim(json!({"dataSource": source}));
    assert_eq!(
        (&old["status"]["phase"], &old["spec"]["volumeMode"]),
        (&json!("Pending"), &json!("Filesystem"))
    );
    assert_eq!(old["spec"]["dataSourceRef"], source);
    assert_eq!(claim(json!({"dataSourceRef": source}))["spec"]["dataSource"], source);
    let elsewhere = claim(json!({"dataSourceRef": {"kind": "K", "name": "n", "namespace": "other"}}));
    assert_eq!(elsewhere["spec"].get("dataSource"), None);
}

#[test]
fn a_service_from_before_dual_stack_gets_its_families() {
    let check = |spec: Value, expected: Value| {
        let service = read(&json!({"apiVersion": "v1", "kind": "Service", "spec": spec}), "v1");
        let fields = ["clusterIPs", "ipFamilies", "ipFamilyPolicy", "internalTrafficPolicy"];
        assert_eq!(Value::Array(fields.map(|field| service["spec"][field].clone()).into()), expected);
    };
    check(json!({"clusterIP": "10.0.0.1"}), json!([["10.0.0.1"], ["IPv4"], "SingleStack", "Cluster"]));
    check(
        json!({"clusterIP": "None", "selector": {"a": "b"}}),
        json!([["None"], ["IPv6"], "SingleStack", "Cluster"]),
    );
    check(json!({"clusterIP": "None"}), json!([["None"], ["IPv6", "IPv4"], "RequireDualStack", "Cluster"]));
    check(
        json!({"type": "ExternalName", "internalTrafficPolicy": "Cluster"}),
        json!([null, null, null, null]),
    );
}

#[test]
fn a_default_behind_a_feature_gate_is_not_added() {
    for rolling in [json!({"partition": 0}), json!({"partition": 0, "maxUnavailable": 1})] {
        let strategy = json!({"type": "RollingUpdate", "rollingUpdate": rolling});
        let set =
            json!({"apiVersion": "apps/v1", "kind": "StatefulSet", "spec": {"updateStrategy": strategy}});
        assert_eq!(read(&set, "apps/v1")["spec"]["updateStrategy"], strategy);
    }
}

#[test]
fn a_default_behind_an_enabled_feature_gate_is_added() {
    use crate::release::{Release, Selection};
    isopod_testkit::own_process!();
    Selection::of(Release::V1_37).apply();
    let strategy = json!({"type": "RollingUpdate", "rollingUpdate": {"partition": 0}});
    let set = json!({"apiVersion": "apps/v1", "kind": "StatefulSet", "spec": {"updateStrategy": strategy}});
    assert_eq!(read(&set, "apps/v1")["spec"]["updateStrategy"]["rollingUpdate"]["maxUnavailable"], 1);
}

#[test]
fn a_string_that_is_not_utf8_is_read_as_upstream_serves_it() {
    let event = json!({"apiVersion": "v1", "kind": "Event", "message": "cut: €"});
    let mut bytes = proto::encode(kind_of(&event), &event);
    let at = bytes.windows(3).position(|window| window == "€".as_bytes()).unwrap();
    bytes[at + 2] = b'!';
    assert_eq!(
        decode(&bytes, ("", "v1", "Event"), IpFamily::V4).unwrap()["message"],
        "cut: \u{fffd}\u{fffd}!"
    );
}

#[test]
fn decode_errors_name_the_kind_and_version() {
    let claims = ("resource.k8s.io", "v1", "ResourceClaim");
    let error = |bytes: &[u8]| decode(bytes, claims, IpFamily::V4).unwrap_err().to_string();
    let removed =
        json!({"apiVersion": "resource.k8s.io/v1alpha2", "kind": "ResourceClaim", "spec": {"a": "b"}});
    let schema = &facts::builtin().kind(claims.0, claims.1, claims.2).unwrap().schema;
    for bytes in [removed.to_json(), proto::encode_object(schema, &removed)] {
        assert_eq!(
            error(&bytes),
            r#"no kind "ResourceClaim" is registered for version "resource.k8s.io/v1alpha2""#
        );
    }
    let other = error(br#"{"apiVersion":"v1","kind":"Pod"}"#);
    assert_eq!(other, r#"found a "Pod" in version "v1" where a ResourceClaim is expected"#);
    let invalid = error(br#"{"apiVersion":"resource.k8s.io/v1beta1","kind":"ResourceClaim","spec":7}"#);
    assert!(invalid.starts_with(r#"invalid object in version "resource.k8s.io/v1beta1""#), "{invalid}");
    assert_eq!(decode_custom(&[0xd9, 0xd9, 0xf7, 0xa0]), Err(Error::Cbor));
}

#[test]
fn the_metadata_of_a_custom_resource_without_a_generation_is_repaired() {
    let read = |metadata: Value| {
        decode_custom(&json!({"metadata": metadata}).to_json()).unwrap()["metadata"].clone()
    };
    let repaired = json!({"name": "a", "generation": 1});
    assert_eq!(read(json!({"name": "a"})), repaired);
    assert_eq!(read(json!({"name": "a", "generation": 0, "labels": ["b"], "unknown": 1})), repaired);
    assert_eq!(read(json!({"name": "a", "generation": 7}))["generation"], 7);
}
