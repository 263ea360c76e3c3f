//! Tests of reading and reloading static manifests.

use isopod_api::release::{Release, Selection};

use super::*;

const POLICIES: (&str, &[&str]) = PLUGINS[2];
const WEBHOOKS: (&str, &[&str]) = PLUGINS[3];
const HEAD: &str = "apiVersion: admissionregistration.k8s.io/v1, kind";

fn policy(name: &str, more: &str) -> String {
    let rule = "{operations: [CREATE], apiGroups: [''], apiVersions: [v1], resources: [pods]}";
    format!(
        "{{{HEAD}: ValidatingAdmissionPolicy, metadata: {{name: {name}}}, \
         spec: {{matchConstraints: {{resourceRules: [{rule}]}}, validations: [{{expression: 'true'}}]{more}}}}}"
    )
}

fn binding(policy: &str, more: &str) -> String {
    format!(
        "{{{HEAD}: ValidatingAdmissionPolicyBinding, metadata: {{name: a.static.k8s.io}}, \
         spec: {{policyName: {policy}, validationActions: [Deny]{more}}}}}"
    )
}

fn webhook(client: &str) -> String {
    format!(
        "{{{HEAD}: ValidatingWebhookConfiguration, metadata: {{name: a.static.k8s.io}}, webhooks: [{{name: a.b.c, \
         sideEffects: None, admissionReviewVersions: [v1], clientConfig: {client}}}]}}"
    )
}

fn names(objects: &[Value]) -> String {
    let names = objects.iter().filter_map(|object| object["metadata"]["name"].as_str()?.split('.').next());
    names.collect::<Vec<_>>().join(",")
}

#[test]
fn manifests_are_valid_objects_that_need_nothing_from_the_api() {
    isopod_testkit::own_process!();
    Selection::of(Release::V1_37).apply();
    let [a, b] = ["a.static.k8s.io", "b.static.k8s.io"];
    let (first, second, bound) = (policy(a, ""), policy(b, ""), binding(a, ""));
    for (plugin, text, want) in [
        (
            POLICIES,
            format!("# c\n---\n{second}\n---\n{first}\n---\n{bound}\n---\n"),
            "objects a,b bindings a",
        ),
        (
            POLICIES,
            format!("{{apiVersion: v1, kind: List, items: [{first}, {bound}]}}"),
            "objects a bindings a",
        ),
        (
            POLICIES,
            format!("{{{HEAD}: ValidatingAdmissionPolicyList, items: [{second}]}}"),
            "objects b bindings",
        ),
        (POLICIES, format!("{{apiVersion: v1, kind: List, item: [{first}]}}"), "without items"),
        (POLICIES, format!("{first}\n...\n{second}"), "failed to load m.yaml"),
        (POLICIES, format!("{first}\n---\n{first}"), "duplicate name"),
        (POLICIES, policy("a", ""), "must end with"),
        (POLICIES, policy("A.static.k8s.io", ""), "metadata.name: Invalid value"),
        (POLICIES, policy(a, ", failurPolicy: Fail"), "unknown field \"spec.failurPolicy\""),
        (POLICIES, policy(a, ", validations: []"), "strict decoding error"),
        (POLICIES, first.replace("'true'", "'1 +'"), "compilation failed"),
        (POLICIES, first.replace("k8s.io/v1", "k8s.io/v1beta1"), "expected ValidatingAdmissionPolicy or"),
        (POLICIES, policy(a, ", paramKind: {apiVersion: v1, kind: ConfigMap}"), "spec.paramKind: Forbidden"),
        (POLICIES, binding(a, ", paramRef: {name: p}"), "spec.paramRef: Forbidden"),
        (POLICIES, format!("{second}\n---\n{bound}"), "does not exist in the manifest directory"),
        (WEBHOOKS, webhook("{url: 'https://hook.example'}"), "objects a bindings"),
        (WEBHOOKS, webhook("{service: {namespace: a, name: b}}"), "use clientConfig.url instead"),
        (WEBHOOKS, first.clone(), "expected ValidatingWebhookConfiguration in"),
    ] {
        let outcome = match parse::objects(plugin.1, &[("m.yaml".into(), text.clone().into_bytes())]) {
            Ok((objects, bindings)) => format!("objects {} bindings {}", names(&objects), names(&bindings)),
            Err(error) => with_causes(&error),
        };
        assert!(outcome.contains(want), "{text}: {outcome}");
    }
}

#[test]
fn a_directory_needs_the_gate_and_keeps_its_objects_while_it_is_invalid() {
    isopod_testkit::own_process!();
    let directory = tempfile::tempdir().unwrap();
    let write = |name: &str, text: &str| std::fs::write(directory.path().join(name), text).unwrap();
    write("a.YML", &policy("a.static.k8s.io", ""));
    write("notes.txt", "no manifest");
    assert!(matches!(ManifestDirectory::open(POLICIES, directory.path()), Err(ManifestError::GateIsOff)));
    Selection::of(Release::V1_37).apply();
    let missing = ManifestDirectory::open(POLICIES, &directory.path().join("missing"));
    assert!(matches!(missing, Err(ManifestError::Read { .. })));

    let start = Instant::now();
    let manifests = ManifestDirectory::open(POLICIES, directory.path()).unwrap();
    let after = |checks: u32| {
        let current = manifests.current(start + 1000 * checks * CHECK_INTERVAL);
        (current.edition, names(&current.objects))
    };
    assert_eq!(manifests.current(start).objects[0]["spec"]["failurePolicy"], "Fail");
    write("b.yaml", &policy("b.static.k8s.io", ""));
    assert_eq!(after(0), (0, "a".to_owned()));
    assert_eq!([after(1), after(2)], [(1, "a,b".to_owned()), (1, "a,b".to_owned())]);
    write("b.yaml", "{");
    assert_eq!(after(3), (1, "a,b".to_owned()));
    write("b.yaml", "");
    assert_eq!(after(4), (2, "a".to_owned()));
}
