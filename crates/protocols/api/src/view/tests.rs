//! Tests of the generated views.

use super::core::{Container, Pod, PodPhase, PodSpec, PodStatus, Protocol, Toleration, Volume};
use super::meta::ObjectMeta;
use super::*;
use crate::json;

#[test]
fn absent_fields_read_as_empty_and_pointers_as_none() {
    for value in [
        json!(null),
        json!({}),
        json!({"spec": null}),
        json!({"spec": 7}),
        json!({"spec": {"containers": {}}}),
    ] {
        let spec = Pod::of(&value).spec();
        assert_eq!((spec.node_name(), spec.host_network(), spec.priority()), ("", false, None), "{value}");
        assert!(spec.containers().is_empty() && spec.node_selector().is_empty(), "{value}");
        assert!(!spec.affinity().node_affinity().is_set(), "{value}");
    }
}

#[test]
fn getters_follow_the_names_in_json() {
    let value = json!({"metadata": {"labels": {"a": "b"}, "creationTimestamp": "1970-01-01T00:00:05Z"},
        "spec": {"hostIPC": true, "priority": 0, "overhead": {"cpu": "250m"},
            "volumes": [{"name": "v", "configMap": {"name": "inlined twice"}}]},
        "status": {"podIPs": [{"ip": "10.0.0.1"}], "conditions": [{"type": "Ready"}]}});
    let pod = Pod::of(&value);
    assert_eq!(pod.metadata().labels().get("a"), Some("b"));
    assert_eq!(value.metadata().creation_timestamp().get().map(|time| time.as_second()), Some(5));
    assert_eq!((pod.spec().host_ipc(), pod.spec().priority()), (true, Some(0)));
    assert_eq!(pod.spec().overhead().entry("cpu").get().map(|cpu| cpu.milli_value()), Some(250));
    let volume: &Volume = pod.spec().volumes().first().unwrap();
    assert_eq!(volume.as_volume_source().config_map().name(), "inlined twice");
    assert_eq!(pod.status().pod_ips().iter().map(|ip| ip.ip()).collect::<Vec<_>>(), ["10.0.0.1"]);
    assert_eq!(pod.status().conditions().first().unwrap().type_(), "Ready");
}

#[test]
fn an_unknown_value_of_an_enumeration_keeps_its_text() {
    let mut status = PodStatus::default().with(PodStatus::PHASE, PodPhase::Running);
    assert!(status.phase() == PodPhase::Running && status.phase() != PodPhase::Failed);
    assert_eq!(status.json(), &json!({"phase": "Running"}));
    status.set(PodStatus::PHASE, json!("Later"));
    assert_eq!((status.phase().get(), status.phase().text()), (None, "Later"));
}

#[test]
fn writes_create_parents_and_keep_unknown_fields() {
    let mut value = json!({"future": 1, "metadata": {"name": "a", "uid": "u"}});
    let pod = Pod::of_mut(&mut value);
    pod.metadata_mut().set(ObjectMeta::UID, None::<&str>).labels_mut().insert("a", "b");
    let toleration = Toleration::default().with(Toleration::KEY, "k");
    pod.spec_mut()
        .set(PodSpec::PRIORITY, 5)
        .set_default(PodSpec::PRIORITY, 6)
        .push(PodSpec::TOLERATIONS, toleration);
    let want = json!({"future": 1, "metadata": {"name": "a", "labels": {"a": "b"}},
        "spec": {"priority": 5, "tolerations": [{"key": "k"}]}});
    assert_eq!(value, want);
}

#[test]
fn removing_and_iterating_create_no_field() {
    let mut spec = PodSpec::default();
    assert!(spec.containers_mut().is_empty() && spec.field_mut(PodSpec::AFFINITY).is_none());
    assert_eq!(spec.remove(PodSpec::NODE_NAME), None);
    spec.copy_from(PodSpec::PRIORITY, &PodSpec::default())
        .set(PodSpec::AFFINITY, <&PodSpec>::default().affinity());
    assert_eq!(spec.json(), &json!({}));
}

#[test]
fn changing_a_clone_leaves_the_original_and_shares_the_rest() {
    let original =
        Pod::from_json(json!({"metadata": {"name": "a"}, "spec": {"containers": [{"name": "c"}]}}));
    let mut changed = original.clone();
    changed.spec_mut().containers_mut()[0].set(Container::NAME, "d");
    assert_eq!(original.spec().containers().first().unwrap().name(), "c");
    assert_eq!(changed.spec().containers().first().unwrap().name(), "d");
    let fields = |pod: &Pod| pod.metadata().json().as_object().unwrap().clone();
    assert!(fields(&original).is_clone_of(&fields(&changed)));
}

#[test]
fn validation_errors_carry_field_paths() {
    let pod = Pod::from_json(json!({"spec": {"nodeName": null, "nodeSelector": {"a.b/c": "1"},
        "containers": [{"ports": [{"containerPort": 0, "protocol": "A"}]}]}}));
    let errors = check(&pod, |pod| {
        let spec = pod.spec();
        for port in spec.containers().items().flat_map(|container| container.ports().items()) {
            port.container_port().within(1, 2);
            port.protocol().one_of(&[Protocol::TCP.as_str()]);
        }
        spec.node_selector().entries().for_each(|(_, entry)| entry.forbidden("no"));
        spec.field(PodSpec::NODE_NAME).needs_text();
        spec.os().name().required("why");
        spec.elsewhere("misspelt").required("");
    });
    assert_eq!(
        errors.iter().map(ToString::to_string).collect::<Vec<_>>(),
        [
            "spec.containers[0].ports[0].containerPort: Invalid value: 0: must be between 1 and 2, inclusive",
            "spec.containers[0].ports[0].protocol: Unsupported value: \"A\": supported values: \"TCP\"",
            "spec.nodeSelector[a.b/c]: Forbidden: no",
            "spec.nodeName: Required value",
            "spec.os.name: Required value: why",
            "spec.misspelt: Required value",
        ]
    );
}

#[test]
fn a_null_field_equals_an_absent_one_and_an_empty_list_does_not() {
    let status = |value| PodStatus::from_json(value);
    let stored = status(json!({"conditions": [{"lastProbeTime": null, "type": "Ready"}], "startTime": null}));
    let built = status(json!({"conditions": [{"type": "Ready"}]}));
    assert_eq!((&stored, &built), (&built, &stored));
    assert_eq!(&stored.json().without_nulls(), built.json());
    for other in
        [json!({}), json!({"conditions": []}), json!({"conditions": [{"type": "Ready"}], "reason": "R"})]
    {
        assert!(stored != status(other.clone()) && status(other) != stored);
    }
    assert_ne!(status(json!({})), status(json!({"conditions": []})));
}

#[test]
fn a_built_in_kind_knows_its_resource() {
    use crate::kind::{ApiObject, BuiltInKind};
    let pod = Pod::named("a", "b");
    assert_eq!(
        pod.json(),
        &json!({"apiVersion": "v1", "kind": "Pod", "metadata": {"namespace": "a", "name": "b"}})
    );
    assert_eq!((pod.namespace(), pod.name(), pod.controller_uid()), ("a", "b", None));
    use autoscaling::HorizontalPodAutoscaler as Autoscaler;
    assert_eq!(
        (Autoscaler::GROUP_VERSION, Autoscaler::PLURAL),
        ("autoscaling/v2", "horizontalpodautoscalers")
    );
    assert_eq!(
        (events::Event::GROUP_VERSION, scheduling::PodGroup::VERSION),
        ("events.k8s.io/v1", "v1alpha2")
    );
}

mod compat {
    use std::collections::{BTreeMap, BTreeSet};

    use crate::Value;

    /// The fields and their types, by type.
    type Table<'t> = BTreeMap<&'t str, Vec<(&'t str, &'t str)>>;

    /// Compares a type of the table with a schema, and collects the fields that the schema has.
    fn compare(table: &Table<'_>, type_: &str, schema: &Value, seen: &mut BTreeSet<String>) {
        let type_ = type_.trim_start_matches('*');
        let expected = match type_ {
            "string" => "string",
            "int32" => "integer",
            "bool" => "boolean",
            _ if type_.starts_with("[]") => "array",
            _ => "object",
        };
        assert_eq!(schema["type"], expected, "{type_}");
        if let Some(item) = type_.strip_prefix("[]") {
            return compare(table, item, &schema["items"], seen);
        }
        for (name, inner) in table.get(type_).into_iter().flatten() {
            let own = if name.starts_with('@') { Some(schema) } else { schema["properties"].get(name) };
            let Some(own) = own else { continue };
            seen.insert(format!("{type_}.{name}"));
            let is_grpc = *name == "matches" && own["items"]["properties"]["method"]["type"] == "object";
            compare(table, if is_grpc { "[]GRPCRouteMatch" } else { inner }, own, seen);
        }
    }

    #[test]
    fn gateway_views_have_the_fields_of_the_published_crds() {
        let (mut table, mut current) = (Table::new(), "");
        for line in include_str!("../../facts/gateway-types.txt").lines() {
            match line.split(' ').collect::<Vec<_>>()[..] {
                ["T", name, ..] => current = name,
                ["", field, _, type_] => table.entry(current).or_default().push((field, type_)),
                _ => {}
            }
        }
        let mut seen = BTreeSet::new();
        for file in std::fs::read_dir(isopod_testkit::shared("manifests/gateway-api").unwrap()).unwrap() {
            let path = file.unwrap().path();
            if !path.file_name().unwrap().to_str().unwrap().starts_with("gateway.networking.k8s.io_") {
                continue;
            }
            let crd = crate::yaml::read(&std::fs::read(path).unwrap()).unwrap().value;
            let Some(kind) = crd["spec"]["names"]["kind"].as_str() else { continue };
            let schema = &crd["spec"]["versions"][0]["schema"]["openAPIV3Schema"];
            compare(&table, if kind.ends_with("Route") { "Route" } else { kind }, schema, &mut seen);
        }
        let all = table
            .iter()
            .flat_map(|(type_, fields)| fields.iter().map(move |(name, _)| format!("{type_}.{name}")));
        let experimental = [
            "ListenerTLS.frontendValidation",
            "Retry.codes",
            "Retry.attempts",
            "Retry.backoff",
            "RouteRule.retry",
        ];
        assert_eq!(Vec::from_iter(all.filter(|field| !seen.contains(field))), experimental);
    }
}
