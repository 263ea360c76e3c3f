//! Edited add-on files, against `kubectl apply` of the same files with upstream's API server.

use super::k3s::programs::tool;
use crate::envtest::plane::ControlPlane;
use crate::{control_plane, sandbox};
use anyhow::{Result, ensure};
use isopod_api::{Value, json};
use isopod_testkit::netns::isolated;
use isopod_testkit::{run, until};
use std::process::Command;
use std::time::Duration;

const MINUTE: Duration = Duration::from_secs(60);
const LIST: &str = "get deployments,daemonsets,services,configmaps -l test=edit -o json";

/// The name of each Deployment, and in each version of the file more of its spec, of its pod's and of its container.
const DEPLOYMENTS: [(&str, [[&str; 3]; 3]); 8] = [
    (
        "strategy",
        [["", "", ""], ["strategy: {type: Recreate},", "", ""], ["strategy: {type: RollingUpdate},", "", ""]],
    ),
    (
        "repeated-from-the-start",
        [
            ["", "", "env: [{name: A, value: a}, {name: B, value: $(A)}, {name: A, value: b}], args: [x]"],
            ["paused: true,", "", "env: [{name: A, value: a}, {name: B, value: $(A)}, {name: A, value: b}]"],
            ["", "", ""],
        ],
    ),
    (
        "repeated-ports",
        [
            ["", "", "ports: [{containerPort: 80, name: a}, {containerPort: 80, name: b}]"],
            ["", "", "ports: [{containerPort: 80, name: a}, {containerPort: 80, name: b}], args: [x]"],
            ["", "", "ports: [{containerPort: 81, name: a}]"],
        ],
    ),
    (
        "repeated-aliases",
        [
            ["", "hostAliases: [{ip: 192.0.2.1, hostnames: [a]}, {ip: 192.0.2.1, hostnames: [b]}],", ""],
            [
                "",
                "hostAliases: [{ip: 192.0.2.1, hostnames: [a]}, {ip: 192.0.2.1, hostnames: [b]}],",
                "args: [x]",
            ],
            ["", "", ""],
        ],
    ),
    (
        "volume",
        [
            ["", "volumes: [{name: v}],", ""],
            ["", "volumes: [{name: v, configMap: {name: m}}],", ""],
            ["", "volumes: [{name: v, secret: {secretName: s}}],", ""],
        ],
    ),
    (
        "probe",
        [
            ["", "", "livenessProbe: {httpGet: {port: 80}}"],
            ["strategy: {type: Recreate},", "", "livenessProbe: {exec: {command: [x]}}"],
            ["strategy: {type: Recreate},", "", "livenessProbe: {tcpSocket: {port: 80}}"],
        ],
    ),
    (
        "variable",
        [
            ["", "", "env: [{name: A, value: a}]"],
            ["", "", "env: [{name: A, valueFrom: {fieldRef: {fieldPath: metadata.name}}}]"],
            ["", "", "env: [{name: B, value: b}, {name: A, value: a}]"],
        ],
    ),
    (
        "nulls",
        [
            ["strategy: {},", "nodeSelector: null,", "resources: {}, env: null"],
            ["", "nodeSelector: {a: b},", "env: [{name: A, value: a}]"],
            ["", "nodeSelector: null,", "env: null"],
        ],
    ),
];
const SERVICES: [&str; 3] = [
    "type: NodePort, externalTrafficPolicy: Local, sessionAffinity: ClientIP, ports: [{port: 80, nodePort: 30080}]",
    "type: ClusterIP, sessionAffinity: None, ports: [{port: 81}]",
    "type: ExternalName, externalName: a.example",
];

fn file(version: usize) -> String {
    let metadata = |name: &str| format!("metadata: {{name: {name}, labels: {{test: edit}}}}");
    let workload = |kind: &str, name: &str, [spec, pod, container]: [&str; 3]| {
        let template = format!(
            "template: {{metadata: {{labels: {{app: {name}}}}}, spec: {{{pod} containers: [{{name: c, image: 'i:1', \
             {container}}}]}}}}"
        );
        let (metadata, selector) = (metadata(name), format!("selector: {{matchLabels: {{app: {name}}}}}"));
        format!("apiVersion: apps/v1\nkind: {kind}\n{metadata}\nspec: {{{spec} {selector}, {template}}}\n")
    };
    let mut documents: Vec<String> =
        DEPLOYMENTS.iter().map(|(name, versions)| workload("Deployment", name, versions[version])).collect();
    let strategy = ["", "updateStrategy: {type: OnDelete},", ""][version];
    documents.extend([
        workload("DaemonSet", "daemon", [strategy, "", ""]),
        "# nothing\n".to_owned(),
        format!("apiVersion: v1\nkind: Service\n{}\nspec: {{{}}}\n", metadata("web"), SERVICES[version]),
        format!(
            "apiVersion: v1\nkind: ConfigMapList\nitems: [{{{}, data: {{k{version}: a, b: c, b: d}}}}]\n",
            metadata("map")
        ),
    ]);
    documents.join("---\n")
}

/// The objects in a list by kind and name, without metadata, status and allocated addresses.
fn contents(list: &str) -> Result<Vec<Value>> {
    let list = Value::from_json(list.as_bytes())?;
    let content = |item: &Value| {
        let mut spec = item["spec"].clone();
        if let Some(fields) = spec.as_object_mut() {
            fields.retain(|name, _| !name.starts_with("clusterIP"));
        }
        json!([item["kind"], item["metadata"]["name"], spec, item["data"]])
    };
    Ok(list["items"].as_array().into_iter().flatten().map(content).collect())
}

/// The contents after each version of the file.
fn upstream() -> Result<Vec<Vec<Value>>> {
    let assets = tempfile::tempdir()?;
    for (name, folder) in [("etcd", "etcd-3.5/usr/bin"), ("kube-apiserver", "kubernetes-server/bin")] {
        std::os::unix::fs::symlink(tool(folder).join(name), assets.path().join(name))?;
    }
    let mut plane = ControlPlane::prepare()?;
    plane.start(
        assets.path(),
        |api| api.arg("--advertise-address=192.0.2.1"),
        |_| Duration::from_millis(100),
    )?;
    let kubectl = |line: &str, input: Option<&str>| -> Result<String> {
        let mut command = Command::new("kubectl");
        command.env("KUBECONFIG", plane.kubeconfig()).env("HOME", assets.path());
        let finished = run(command.args(line.split(' ')), input)?;
        ensure!(finished.ok, "kubectl {line}: {}", finished.err);
        Ok(finished.out)
    };
    until("the default namespace exists", MINUTE, || kubectl("get namespace default", None))?;
    let applied = |version: usize| {
        kubectl("apply -f -", Some(&file(version)))?;
        contents(&kubectl(LIST, None)?)
    };
    (0..SERVICES.len()).map(applied).collect()
}

#[test]
fn edited_files_end_as_with_kubectl_apply() -> Result<()> {
    sandbox!();
    let expected = isolated(upstream)?;
    let cluster = control_plane()?;
    let addons = cluster.data_dir().join("addons");
    std::fs::create_dir_all(&addons)?;
    for (version, expected) in expected.iter().enumerate() {
        assert_eq!(expected.len(), DEPLOYMENTS.len() + 3);
        std::fs::write(addons.join("edit.yaml"), file(version))?;
        until(&format!("version {version} is applied"), MINUTE, || {
            let found = contents(&cluster.kubectl(&LIST.split(' ').collect::<Vec<_>>())?)?;
            let differing = expected.iter().zip(&found).filter(|(theirs, ours)| theirs != ours);
            let differing: Vec<_> = differing.map(|(theirs, ours)| format!("{theirs}\n{ours}\n")).collect();
            ensure!(found == *expected, "{}{}", differing.concat(), cluster.log_tail());
            Ok(())
        })?;
    }
    Ok(())
}
