//! Table-driven EndpointSlice tests.

use expect_test::{Expect, expect};
use isopod_api::json;
use isopod_api::view::View as _;
use isopod_api::view::core::PodIP;

use super::*;
use crate::plan::{Step, Write};

fn service(extra: isopod_api::Value) -> Service {
    let spec = json!({"clusterIP": "10.43.0.5", "ipFamilies": ["IPv4"], "selector": {"app": "web"},
        "ports": [{"name": "http", "port": 80, "targetPort": "web"}]});
    isopod_fixtures::namespaced("web").uid("s").labels(json!({"team": "x"})).spec(spec).spec(extra).build()
}

fn pod(number: usize, ready: bool, deleting: bool) -> Arc<Pod> {
    let spec = json!({"containers": [{"name": "c", "ports": [{"name": "web", "containerPort": 8080}]}]});
    let status = json!({"podIPs": [{"ip": format!("10.42.{}.{}", number / 250, number % 250)}]});
    let pod = isopod_fixtures::pod(&format!("p{number}")).uid(&format!("u{number}")).on("n").spec(spec);
    pod.phase("Running").ready(ready).status(status).deleted(deleting.then_some("2026-01-01T00:00:00Z")).arc()
}

fn run(
    service: &Service,
    pods: Vec<Arc<Pod>>,
    slices: Vec<Arc<EndpointSlice>>,
) -> Vec<(String, EndpointSlice)> {
    let zones = BTreeMap::from([("n".to_owned(), Some("z1".to_owned()))]);
    let plan = reconcile(service, &View { pods, zones, slices, ..View::default() });
    let mut out = Vec::new();
    for step in plan.steps {
        let Step::All(actions) = step else { panic!() };
        for action in actions {
            let (verb, body) = match action.write {
                Write::Create { body, .. } => ("create", body),
                Write::Update { body, .. } => ("update", body),
                Write::Delete { target, .. } => {
                    out.push((format!("delete {}", target.name), EndpointSlice::default()));
                    continue;
                }
                other => panic!("{other:?}"),
            };
            out.push((verb.to_owned(), EndpointSlice::from_json(body.value())));
        }
    }
    out
}

fn stored(slices: Vec<(String, EndpointSlice)>) -> Vec<Arc<EndpointSlice>> {
    let named = slices.into_iter().enumerate().map(|(index, (_, mut slice))| {
        slice
            .metadata_mut()
            .set_default(ObjectMeta::NAME, format!("web-{index}"))
            .set_default(ObjectMeta::RESOURCE_VERSION, "1");
        Arc::new(slice)
    });
    named.collect()
}

fn check(service: &Service, pods: Vec<Arc<Pod>>, slices: Vec<Arc<EndpointSlice>>, want: Expect) {
    let mut text = String::new();
    for (verb, slice) in run(service, pods, slices) {
        // The type comes first, as in a manifest.
        let mut rest = slice;
        let (version, kind) = (rest.json()["apiVersion"].clone(), rest.json()["kind"].clone());
        rest.json_mut().as_object_mut().unwrap().retain(|name, _| name != "apiVersion" && name != "kind");
        let rest = serde_json::to_string(&rest).unwrap();
        text += &format!("{verb} {{\"apiVersion\":{version},\"kind\":{kind},{}\n", &rest[1..]);
    }
    want.assert_eq(&text);
}

#[test]
fn slice_has_pod_conditions_and_service_ports_and_labels() {
    check(
        &service(json!({})),
        vec![pod(1, true, false), pod(2, false, false), pod(3, true, true)],
        vec![],
        expect![[r#"
            create {"apiVersion":"discovery.k8s.io/v1","kind":"EndpointSlice","addressType":"IPv4","endpoints":[{"addresses":["10.42.0.1"],"conditions":{"ready":true,"serving":true,"terminating":false},"nodeName":"n","targetRef":{"kind":"Pod","name":"p1","namespace":"d","uid":"u1"},"zone":"z1"},{"addresses":["10.42.0.2"],"conditions":{"ready":false,"serving":false,"terminating":false},"nodeName":"n","targetRef":{"kind":"Pod","name":"p2","namespace":"d","uid":"u2"},"zone":"z1"},{"addresses":["10.42.0.3"],"conditions":{"ready":false,"serving":true,"terminating":true},"nodeName":"n","targetRef":{"kind":"Pod","name":"p3","namespace":"d","uid":"u3"},"zone":"z1"}],"metadata":{"generateName":"web-","labels":{"endpointslice.kubernetes.io/managed-by":"endpointslice-controller.k8s.io","kubernetes.io/service-name":"web","team":"x"},"namespace":"d","ownerReferences":[{"apiVersion":"v1","blockOwnerDeletion":true,"controller":true,"kind":"Service","name":"web","uid":"s"}]},"ports":[{"name":"http","port":8080,"protocol":"TCP"}]}
        "#]],
    );
}

#[test]
fn a_service_without_pods_has_one_empty_slice() {
    let service = service(json!({"clusterIP": "None"}));
    let first = run(&service, vec![], vec![]);
    assert_eq!(first.len(), 1);
    assert_eq!(first[0].1.labels().get(HEADLESS).unwrap(), "");
    check(&service, vec![], stored(first.clone()), expect![[""]]);
    // The placeholder becomes the first real slice instead of being deleted.
    let then = run(&service, vec![pod(1, true, false)], stored(first));
    assert_eq!((then.len(), then[0].0.as_str()), (1, "update"));
}

#[test]
fn slices_fill_and_keep_their_endpoints() {
    let service = service(json!({}));
    let pods: Vec<_> = (0..250).map(|n| pod(n, true, false)).collect();
    let slices = stored(run(&service, pods.clone(), vec![]));
    let sizes: Vec<_> = slices.iter().map(|slice| slice.endpoints().len()).collect();
    assert_eq!(sizes, [100, 100, 50]);
    assert!(run(&service, pods.clone(), slices.clone()).is_empty(), "nothing changes");
    let mut more = pods;
    more.push(pod(300, true, false));
    let changes = run(&service, more, slices);
    assert_eq!((changes.len(), changes[0].1.endpoints().len()), (1, 51), "one slice is written");
}

#[test]
fn publish_not_ready_and_traffic_distribution_set_readiness_and_hints() {
    check(
        &service(json!({"publishNotReadyAddresses": true, "trafficDistribution": "PreferSameNode"})),
        vec![pod(1, false, false)],
        vec![],
        expect![[r#"
            create {"apiVersion":"discovery.k8s.io/v1","kind":"EndpointSlice","addressType":"IPv4","endpoints":[{"addresses":["10.42.0.1"],"conditions":{"ready":true,"serving":false,"terminating":false},"hints":{"forNodes":[{"name":"n"}],"forZones":[{"name":"z1"}]},"nodeName":"n","targetRef":{"kind":"Pod","name":"p1","namespace":"d","uid":"u1"},"zone":"z1"}],"metadata":{"generateName":"web-","labels":{"endpointslice.kubernetes.io/managed-by":"endpointslice-controller.k8s.io","kubernetes.io/service-name":"web","team":"x"},"namespace":"d","ownerReferences":[{"apiVersion":"v1","blockOwnerDeletion":true,"controller":true,"kind":"Service","name":"web","uid":"s"}]},"ports":[{"name":"http","port":8080,"protocol":"TCP"}]}
        "#]],
    );
}

fn verbs(writes: Vec<(String, EndpointSlice)>) -> Vec<String> {
    writes.into_iter().map(|(verb, _)| verb).collect()
}

#[test]
fn a_terminating_service_has_its_slices_updated_but_gets_no_new_ones() {
    let mut service = service(json!({}));
    let slices = stored(run(&service, vec![pod(1, true, false)], vec![]));
    service.metadata_mut().set(ObjectMeta::DELETION_TIMESTAMP, Timestamp::UNIX_EPOCH);
    assert_eq!(verbs(run(&service, vec![pod(1, false, false)], slices)), ["update"]);
    assert!(run(&service, vec![pod(1, true, false)], vec![]).is_empty());
}

#[test]
fn the_slices_of_an_earlier_service_are_replaced() {
    let mut service = service(json!({}));
    let slices = stored(run(&service, vec![pod(1, true, false)], vec![]));
    service.metadata_mut().set(ObjectMeta::UID, "new");
    assert_eq!(verbs(run(&service, vec![pod(1, true, false)], slices)), ["create", "delete web-0"]);
}

#[test]
fn addresses_are_canonical_and_an_empty_zone_is_none() {
    let mut pod = pod(1, true, false).as_ref().clone();
    pod.status_mut().pod_ips_mut()[0].set(PodIP::IP, "FD00:0::01");
    let zones = BTreeMap::from([("n".to_owned(), Some(String::new()))]);
    let service = service(json!({"ipFamilies": ["IPv6"], "trafficDistribution": "PreferSameZone"}));
    let plan = reconcile(&service, &View { pods: vec![Arc::new(pod)], zones, ..View::default() });
    let Write::Create { body, .. } = &plan.actions().next().unwrap().write else { panic!() };
    let endpoint = &body.value()["endpoints"][0];
    assert_eq!(endpoint["addresses"], json!(["fd00::1"]));
    assert!(endpoint["zone"].is_null() && endpoint["hints"].is_null(), "{endpoint}");
}

#[test]
fn switching_topology_aware_routing_off_is_an_event() {
    let hinted = service(json!({"trafficDistribution": "PreferSameZone"}));
    let slices = stored(run(&hinted, vec![pod(1, true, false)], vec![]));
    for was_topology_aware in [false, true] {
        let view = View { slices: slices.clone(), was_topology_aware, ..View::default() };
        let text = crate::plan::describe(&reconcile(&service(json!({})), &view));
        assert_eq!(text.contains("TopologyAwareHintsDisabled"), was_topology_aware);
    }
}

#[test]
fn a_slice_is_deleted_only_after_its_replacement_was_created() {
    let mut service = service(json!({}));
    let pods = vec![pod(1, true, false)];
    let slices = stored(run(&service, pods.clone(), vec![]));
    service.metadata_mut().set(ObjectMeta::UID, "new");
    let zones = BTreeMap::from([("n".to_owned(), None)]);
    let plan = reconcile(&service, &View { pods, zones, slices, ..View::default() });
    assert!(
        matches!(&plan.steps[..], [Step::All(create), Step::All(_)] if matches!(create[0].write, Write::Create { .. }))
    );
}

#[test]
fn an_additional_owner_of_a_slice_stays() {
    let service = service(json!({}));
    let mut slices = stored(run(&service, vec![pod(1, true, false)], vec![]));
    let other = json!({"apiVersion": "v1", "kind": "ConfigMap", "name": "c", "uid": "c"});
    Arc::make_mut(&mut slices[0]).metadata_mut().push(ObjectMeta::OWNER_REFERENCES, other);
    assert!(run(&service, vec![pod(1, true, false)], slices.clone()).is_empty());
    assert_eq!(run(&service, vec![pod(1, false, false)], slices)[0].1.owners().len(), 2);
}

#[test]
fn endpoints_and_slices_are_counted() {
    let service = service(json!({}));
    let pods =
        |numbers: std::ops::Range<usize>| numbers.map(|number| pod(number, true, false)).collect::<Vec<_>>();
    let slices = stored(run(&service, pods(0..150), vec![]));
    let check = |pods, want| {
        let zones = BTreeMap::from([("n".to_owned(), None)]);
        let plan = reconcile(&service, &View { pods, zones, slices: slices.clone(), ..View::default() });
        assert_eq!(plan.observations, [Observation::EndpointSlicesSynced(want)]);
    };
    check(pods(0..160), diff::Counts { added: 10, removed: 0, endpoints: 160, slices: 2, ideal_slices: 2 });
    check(pods(60..151), diff::Counts { added: 1, removed: 60, endpoints: 91, slices: 2, ideal_slices: 1 });
    check(pods(0..0), diff::Counts { added: 0, removed: 150, endpoints: 0, slices: 1, ideal_slices: 1 });
}

#[test]
fn without_a_selector_a_slice_goes_once_its_address_type_is_mirrored() {
    let mut service = service(json!({}));
    let slices = stored(run(&service, vec![pod(1, true, false)], Vec::new()));
    service.spec_mut().set(isopod_api::view::core::ServiceSpec::SELECTOR, json!({}));
    let deletions = |family: &str| {
        let mirrored = vec![Arc::new(EndpointSlice::from_json(json!({"addressType": family})))];
        reconcile(&service, &View { slices: slices.clone(), mirrored, ..View::default() }).actions().count()
    };
    assert!(run(&service, Vec::new(), slices.clone()).is_empty());
    assert_eq!([deletions("IPv4"), deletions("IPv6")], [1, 0]);
}
