//! An extension API server in a pod, reached through its Service.
//!
//! It is a shell script behind Debian's socat, which terminates TLS and requires the front proxy's client certificate:
//! enough for kubectl to read a resource. `tests/extension` uses a server built with upstream's library.

use crate::images::with_libraries;
use crate::{local_cluster, sandbox};
use anyhow::{Context, Result, ensure};
use base64::Engine as _;
use isopod_pki::{Identity, Leaf};
use isopod_testkit::{Kubectl, Packages, busybox, eventually, run};
use std::path::Path;
use std::time::Duration;

const IMAGE: &str = "test.local/post:1";

/// Answers one request on its standard input: the resources of the group version, or one parcel.
const SCRIPT: &str = r#"#!/bin/sh
read -r method path rest
while read -r line; do
    line=$(printf %s "$line" | tr -d '\r')
    case "$line" in
    "") break ;;
    X-Remote-User:*) user=${line#X-Remote-User: } ;;
    esac
done
answer() {
    printf 'HTTP/1.1 %s\r\ncontent-type: application/json\r\nconnection: close\r\ncontent-length: %s\r\n\r\n%s' \
        "$1" "${#2}" "$2"
}
version='"apiVersion": "post.example.com/v1"'
case "$path" in
/apis/post.example.com/v1)
    answer "200 OK" '{"kind": "APIResourceList", "apiVersion": "v1", "groupVersion": "post.example.com/v1",
        "resources": [{"name": "parcels", "singularName": "parcel", "namespaced": true, "kind": "Parcel",
            "verbs": ["get", "list"]}]}' ;;
*/parcels*)
    answer "200 OK" '{"kind": "ParcelList", '"$version"', "metadata": {}, "items": [{"kind": "Parcel", '"$version"',
        "metadata": {"name": "one", "namespace": "default"}, "sender": "'"$user"'"}]}' ;;
*) answer "404 Not Found" '{"kind": "Status", "apiVersion": "v1", "status": "Failure", "code": 404}' ;;
esac
"#;

fn manifest(bundle: &str) -> String {
    format!(
        r#"
apiVersion: v1
kind: Pod
metadata: {{name: api, labels: {{app: api}}}}
spec:
  terminationGracePeriodSeconds: 1
  containers:
  - name: api
    image: {IMAGE}
    command:
    - /usr/bin/socat
    - OPENSSL-LISTEN:8443,reuseaddr,fork,verify=1,cert=/tls/tls.crt,key=/tls/tls.key,cafile=/front-proxy/requestheader-client-ca-file
    - EXEC:/bin/answer
    volumeMounts: [{{name: tls, mountPath: /tls}}, {{name: front-proxy, mountPath: /front-proxy}}]
  volumes:
  - {{name: tls, secret: {{secretName: api}}}}
  - {{name: front-proxy, configMap: {{name: front-proxy}}}}
---
apiVersion: v1
kind: Service
metadata: {{name: api}}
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
  service: {{namespace: default, name: api}}
  caBundle: {bundle}
"#
    )
}

/// A certificate for the Service `api`, and the bundle of an APIService that trusts its authority.
pub(crate) fn certificate(directory: &Path) -> Result<(Leaf, String)> {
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
    let identity = Identity::server("api", ["api.default.svc".to_owned()], []);
    let leaf = ca.issue(&identity, Duration::from_secs(3600), now)?;
    Ok((leaf, base64::engine::general_purpose::STANDARD.encode(ca.certificate_pem())))
}

/// The front proxy CA that extension servers trust is published to everyone with read access.
pub(crate) fn front_proxy(cluster: &Kubectl) -> Result<String> {
    let published = ["get", "configmap", "extension-apiserver-authentication", "-n", "kube-system", "-o"];
    cluster.kubectl(&[&published[..], &["jsonpath={.data.requestheader-client-ca-file}"]].concat())
}

#[test]
fn an_extension_api_server_in_a_pod_serves_its_resources() -> Result<()> {
    sandbox!();
    let cluster = local_cluster()?;
    let directory = cluster.directory.path();
    let cache = Path::new(env!("CARGO_TARGET_TMPDIR")).join("debian");
    std::fs::create_dir_all(&cache)?;
    let packages = Packages::unpack(&cache, "socat", &["socat"])?;
    let mut image = busybox(IMAGE)?.file("/bin/answer", SCRIPT, 0o755);
    image = image.copy(&packages.root().join("usr/bin/socat"), "/usr/bin/socat")?;
    image = with_libraries(image, packages.root(), &["usr/bin/socat"])?;
    cluster.import(&image.write(directory)?)?;

    let (leaf, bundle) = certificate(directory)?;
    let (cert, key) = (directory.join("tls.crt"), directory.join("tls.key"));
    std::fs::write(&cert, &leaf.certificate_pem)?;
    std::fs::write(&key, &leaf.key_pem)?;
    let k = |arguments: &[&str]| cluster.kubectl(arguments);
    let (cert, key) = (format!("--cert={}", cert.display()), format!("--key={}", key.display()));
    k(&["create", "secret", "tls", "api", &cert, &key])?;
    let trusted = format!("--from-literal=requestheader-client-ca-file={}", front_proxy(&cluster)?);
    k(&["create", "configmap", "front-proxy", &trusted])?;
    cluster.apply(&manifest(&bundle))?;
    let available =
        k(&["wait", "--for=condition=Available", "apiservice/v1.post.example.com", "--timeout=60s"]);
    available.with_context(|| k(&["get", "apiservices,pods"]).unwrap_or_default())?;

    let listed = k(&["get", "apiservices"])?;
    let row = listed.lines().find(|line| line.starts_with("v1.post.example.com")).unwrap_or_default();
    ensure!(row.contains("default/api") && row.contains("True"), "{listed}");
    ensure!(k(&["get", "parcels", "-o", "jsonpath={.items[0].sender}"])? == "kubernetes-admin");
    let refused = run(&mut cluster.kubectl_command(&["get", "parcels", "--as=jane"]), None)?;
    ensure!(
        !refused.ok && refused.err.contains("User \"jane\" cannot list resource \"parcels\""),
        "{refused:?}"
    );

    // Without the server nobody else is held up.
    k(&["delete", "pod", "api"])?;
    eventually("the APIService says so", Duration::from_secs(60), || {
        k(&["get", "apiservice", "v1.post.example.com"]).is_ok_and(|row| row.contains("False ("))
    })?;
    ensure!(k(&["get", "namespaces"])?.contains("default"));
    k(&["delete", "apiservice", "v1.post.example.com"])?;
    Ok(())
}
