//! An extension API server built with upstream's library, in a pod behind a Service, used through kubectl.
//!
//! Compiling it takes minutes of CPU time and packages from Debian unstable, so `make test-all` runs this test.
//! `make test` covers API aggregation with a simpler server.
#![allow(clippy::disallowed_methods, reason = "runs the script that builds the server")]

use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::Duration;

use anyhow::{Context as _, Result, ensure};
use base64::Engine as _;
use isopod_pki::Identity;
use isopod_testkit::{Cluster, ClusterOptions, Image, eventually, run, run_ok};

const MINUTE: Duration = Duration::from_secs(60);
const HOUR: Duration = Duration::from_secs(3600);
const IMAGE: &str = "test.local/post:1";

/// The server as `server/*.go` has it.
fn extension_server() -> Result<PathBuf> {
    let script = Path::new(env!("CARGO_MANIFEST_DIR")).join("../../scripts/extension-server");
    Ok(run_ok(&mut Command::new(script))?.trim().into())
}

fn manifest(bundle: &str) -> String {
    format!(
        r#"
apiVersion: rbac.authorization.k8s.io/v1
kind: ClusterRoleBinding
metadata: {{name: post-auth-delegator}}
roleRef: {{apiGroup: rbac.authorization.k8s.io, kind: ClusterRole, name: system:auth-delegator}}
subjects: [{{kind: ServiceAccount, namespace: post, name: default}}]
---
apiVersion: rbac.authorization.k8s.io/v1
kind: RoleBinding
metadata: {{namespace: kube-system, name: post-auth-reader}}
roleRef: {{apiGroup: rbac.authorization.k8s.io, kind: Role, name: extension-apiserver-authentication-reader}}
subjects: [{{kind: ServiceAccount, namespace: post, name: default}}]
---
apiVersion: v1
kind: Pod
metadata: {{namespace: post, name: api, labels: {{app: api}}}}
spec:
  containers:
  - name: api
    image: {IMAGE}
    readinessProbe: {{httpGet: {{scheme: HTTPS, port: 8443, path: /readyz}}, periodSeconds: 1}}
    volumeMounts: [{{name: tls, mountPath: /tls}}]
  volumes: [{{name: tls, secret: {{secretName: api}}}}]
---
apiVersion: v1
kind: Service
metadata: {{namespace: post, name: api}}
spec: {{selector: {{app: api}}, ports: [{{port: 443, targetPort: 8443}}]}}
---
apiVersion: apiregistration.k8s.io/v1
kind: APIService
metadata: {{name: v1.post.example.com}}
spec:
  group: post.example.com
  version: v1
  groupPriorityMinimum: 1000
  versionPriority: 15
  service: {{namespace: post, name: api}}
  caBundle: {bundle}
"#
    )
}

fn parcel(namespace: &str, name: &str, owner: &str) -> String {
    format!(
        "{{apiVersion: post.example.com/v1, kind: Parcel, metadata: {{namespace: {namespace}, name: {name}{owner}}}, \
         spec: {{content: books}}}}"
    )
}

#[test]
fn an_extension_server_built_with_upstreams_library_is_aggregated() -> Result<()> {
    let server = extension_server()?;
    let cluster =
        Cluster::start(isopod_testkit::product(env!("CARGO_BIN_EXE_isopod")), &ClusterOptions::default())?;
    let directory = cluster.directory.path();
    let mut image = Image::new(IMAGE).copy(&server, "/extension-server")?.directory("tmp");
    image.entrypoint = vec!["/extension-server".into()];
    cluster.import(&image.write(directory)?)?;

    let now = jiff::Timestamp::now();
    let keys = isopod_pki::Config {
        directory: directory.join("post-pki"),
        node_name: "post".into(),
        server_names: Vec::new(),
        node_addresses: Vec::new(),
        service_address: [10, 43, 0, 1].into(),
        cluster_domain: "cluster.local".into(),
    };
    let ca = isopod_pki::ensure(&keys, now).context("an authority")?.serving_ca;
    let leaf = ca.issue(&Identity::server("api", ["api.post.svc".to_owned()], []), HOUR, now)?;
    let (cert, key) = (directory.join("tls.crt"), directory.join("tls.key"));
    std::fs::write(&cert, &leaf.certificate_pem)?;
    std::fs::write(&key, &leaf.key_pem)?;
    let k = |arguments: &[&str]| cluster.kubectl(arguments);
    k(&["create", "namespace", "post"])?;
    let (cert, key) = (format!("--cert={}", cert.display()), format!("--key={}", key.display()));
    k(&["create", "secret", "tls", "api", "-n", "post", &cert, &key])?;
    cluster.apply(&manifest(&base64::engine::general_purpose::STANDARD.encode(ca.certificate_pem())))?;
    let waited = k(&["wait", "--for=condition=Available", "apiservice/v1.post.example.com", "--timeout=90s"]);
    waited.with_context(|| k(&["logs", "-n", "post", "api"]).unwrap_or_else(|error| error.to_string()))?;

    // Like any kind, and the server knows who asks.
    ensure!(k(&["api-resources", "--api-group=post.example.com"])?.contains("Parcel"));
    cluster.apply(&parcel("default", "one", ""))?;
    let table = k(&["get", "parcels"])?;
    ensure!(table.starts_with("NAME") && table.contains("one"), "{table}");
    let sender = k(&["get", "parcel", "one", "-o", "jsonpath={.spec.sender}"])?;
    ensure!(sender == "kubernetes-admin", "{sender}");
    eventually("its own words explain the kind", MINUTE, || {
        k(&["explain", "parcel.spec.content"]).is_ok_and(|output| output.contains("What is inside."))
    })?;
    let refused = run(&mut cluster.kubectl_command(&["get", "parcels", "--as=jane"]), None)?;
    ensure!(
        !refused.ok && refused.err.contains("User \"jane\" cannot list resource \"parcels\""),
        "{refused:?}"
    );

    // It goes with its owner, and with its namespace.
    k(&["create", "configmap", "owner"])?;
    let uid = k(&["get", "configmap", "owner", "-o", "jsonpath={.metadata.uid}"])?;
    let owner = format!(", ownerReferences: [{{apiVersion: v1, kind: ConfigMap, name: owner, uid: {uid}}}]");
    cluster.apply(&parcel("default", "owned", &owner))?;
    k(&["create", "namespace", "brief"])?;
    cluster.apply(&parcel("brief", "two", ""))?;
    k(&["delete", "configmap", "owner"])?;
    let deleted = k(&["delete", "namespace", "brief", "--timeout=60s"]);
    deleted.with_context(|| k(&["get", "namespace", "brief", "-o", "yaml"]).unwrap_or_default())?;
    eventually("only what has no owner is left", MINUTE, || {
        let left = k(&["get", "parcels", "-A", "-o", "name"]).unwrap_or_default();
        left.trim() == "parcel.post.example.com/one"
    })?;

    k(&["delete", "apiservice", "v1.post.example.com"])?;
    eventually("nobody answers for the kind any more", MINUTE, || {
        let raw = ["get", "--raw", "/apis/post.example.com/v1/parcels"];
        let asked = run(&mut cluster.kubectl_command(&raw), None);
        asked.is_ok_and(|asked| asked.err.contains("the server could not find the requested resource"))
    })
}
