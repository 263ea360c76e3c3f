//! A kube-rs operator in a pod: its CRD is derived from a type, and a controller reconciles the objects.

use std::path::Path;
use std::time::Duration;

use anyhow::{Result, ensure};
use isopod_testkit::{Image, until};

use crate::{local_cluster, sandbox};

const DEPLOYMENT: &str = r#"
apiVersion: v1
kind: ServiceAccount
metadata: {name: greeter}
---
apiVersion: rbac.authorization.k8s.io/v1
kind: ClusterRole
metadata: {name: greeter}
rules:
- {apiGroups: [apiextensions.k8s.io], resources: [customresourcedefinitions], verbs: [get, list, watch, create, patch]}
- {apiGroups: [example.com], resources: [greetings, greetings/status], verbs: [get, list, watch, patch]}
- {apiGroups: [""], resources: [configmaps], verbs: [get, list, watch, create, patch]}
---
apiVersion: rbac.authorization.k8s.io/v1
kind: ClusterRoleBinding
metadata: {name: greeter}
roleRef: {apiGroup: rbac.authorization.k8s.io, kind: ClusterRole, name: greeter}
subjects: [{kind: ServiceAccount, name: greeter, namespace: default}]
---
apiVersion: apps/v1
kind: Deployment
metadata: {name: greeter}
spec:
  selector: {matchLabels: {app: greeter}}
  template:
    metadata: {labels: {app: greeter}}
    spec:
      serviceAccountName: greeter
      containers: [{name: greeter, image: "test.local/greeter:1"}]
"#;

const GREETING: &str = r#"
apiVersion: example.com/v1
kind: Greeting
metadata: {name: one}
spec: {whom: you}
"#;

#[test]
fn an_operator_creates_its_crd_and_reconciles_its_objects() -> Result<()> {
    sandbox!();
    let operator = Path::new(env!("CARGO_BIN_EXE_isopod")).with_file_name("isopod-test-operator");
    ensure!(operator.exists(), "{} is missing: `make test` builds it", operator.display());
    let cluster = local_cluster()?;
    let mut image = Image::new("test.local/greeter:1").copy(&operator, "/operator")?;
    image.entrypoint = vec!["/operator".to_owned()];
    cluster.import(&image.write(cluster.directory.path())?)?;
    cluster.apply(DEPLOYMENT)?;
    let soon = Duration::from_secs(60);
    until("the operator has made its kind", soon, || cluster.apply(GREETING).map(drop))?;

    let k = |arguments: &[&str]| cluster.kubectl(arguments);
    let expect_data = |name: &str, want: &str| {
        until(want, soon, || {
            let text = k(&["get", "configmap", name, "-o", "jsonpath={.data}"])?;
            ensure!(text == want, "{text}\n{}", k(&["logs", "deployment/greeter"])?);
            Ok(())
        })
    };
    expect_data("one", r#"{"text":"hello you"}"#)?;
    k(&["patch", "hi", "one", "--type=merge", "-p", r#"{"spec": {"times": 2, "tone": "Loud"}}"#])?;
    expect_data("one", r#"{"text":"HELLO YOUHELLO YOU"}"#)?;
    k(&["wait", "hi/one", "--for=jsonpath={.status.greeted}=2", "--timeout=60s"])?;
    let table = k(&["get", "hi", "--field-selector=spec.whom=you"])?;
    ensure!(
        table.lines().nth(1).is_some_and(|row| row.split_whitespace().eq(["one", "you", "2"])),
        "{table}"
    );
    // The operator reverts changes to the objects that it owns.
    k(&["patch", "configmap", "one", "-p", r#"{"data": {"text": "go away"}}"#])?;
    expect_data("one", r#"{"text":"HELLO YOUHELLO YOU"}"#)?;
    k(&["scale", "hi/one", "--replicas=1"])?;
    expect_data("one", r#"{"text":"HELLO YOU"}"#)?;
    for (wrong, why) in [
        ("{spec: {}}", "spec.whom: Required value"),
        ("{spec: {whom: a, times: 256}}", "spec.times in body should be less than or equal to 255"),
        ("{spec: {whom: a, tone: Shrill}}", "spec.tone: Unsupported value: \"Shrill\""),
    ] {
        let greeting =
            format!("{{apiVersion: example.com/v1, kind: Greeting, metadata: {{name: two}}, {}", &wrong[1..]);
        let refused = cluster.apply(&greeting).err().map(|error| error.to_string()).unwrap_or_default();
        ensure!(refused.contains(why), "{wrong}: {refused}");
    }
    // Its finalizer holds a greeting until the farewell is said.
    k(&["delete", "hi", "one", "--timeout=60s"])?;
    expect_data("farewells", r#"{"one":"farewell you"}"#)?;
    k(&["wait", "--for=delete", "configmap/one", "--timeout=60s"])?;
    Ok(())
}
