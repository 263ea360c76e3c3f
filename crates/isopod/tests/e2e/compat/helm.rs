//! Helm, with a chart that has CRDs, hooks, and an admission webhook with its server.

use std::fs;
use std::path::Path;
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use isopod_testkit::{LocalCluster, run_ok, until};

use crate::webhooks::import_haproxy;
use crate::{BUSYBOX, local_cluster, sandbox};

/// Files of the chart, by their place in it.
const CHART: [(&str, &str); 6] = [
    ("Chart.yaml", "{apiVersion: v2, name: press, version: 1.0.0}"),
    ("values.yaml", "{pages: 1, image: none, change: [{op: replace, path: /spec/title, value: Proofread}]}"),
    (
        "crds/books.yaml",
        r#"
apiVersion: apiextensions.k8s.io/v1
kind: CustomResourceDefinition
metadata: {name: books.press.example.com}
spec:
  group: press.example.com
  scope: Namespaced
  names: {plural: books, singular: book, kind: Book}
  versions:
  - name: v1
    served: true
    storage: true
    schema:
      openAPIV3Schema:
        type: object
        properties:
          spec:
            type: object
            properties: {pages: {type: integer, minimum: 1}, title: {type: string, default: untitled}}
"#,
    ),
    (
        "templates/book.yaml",
        r#"
apiVersion: press.example.com/v1
kind: Book
metadata: {name: {{ .Release.Name }}}
spec: {pages: {{ .Values.pages }}}
"#,
    ),
    (
        "templates/proof.yaml",
        r#"
apiVersion: batch/v1
kind: Job
metadata:
  name: proof
  annotations: {helm.sh/hook: "pre-install,pre-upgrade", helm.sh/hook-delete-policy: before-hook-creation}
spec:
  template:
    spec:
      restartPolicy: Never
      containers: [{name: proof, image: {{ .Values.image }}, command: [echo, "{{ .Values.pages }} pages"]}]
"#,
    ),
    (
        "templates/webhook.yaml",
        r#"
{{- /* A certificate lives as long as the release. */}}
{{- $ca := genCA "press" 30 }}
{{- $server := genSignedCert "press" nil (list (printf "press.%s.svc" .Release.Namespace)) 30 $ca }}
{{- $tls := dict "ca.pem" (b64enc $ca.Cert) "press.pem" (b64enc (print $server.Cert $server.Key)) }}
{{- with lookup "v1" "Secret" .Release.Namespace "press" }}{{ $tls = .data }}{{ end }}
apiVersion: v1
kind: Secret
metadata: {name: press}
data: {{ toJson $tls }}
---
apiVersion: v1
kind: ConfigMap
metadata: {name: press}
data:
  press.cfg: |
    defaults
      mode http
      timeout client 10s
    frontend press
      bind :8443 ssl crt /tls/press.pem
      option http-buffer-request
      http-request set-var(txn.uid) req.body,json_query('$.request.uid')
      http-request return status 200 content-type application/json lf-string '{"apiVersion":"admission.k8s.io/v1","kind":"AdmissionReview","response":{"uid":"%[var(txn.uid)]","allowed":true,"patchType":"JSONPatch","patch":"{{ .Values.change | toJson | b64enc }}"}}'
---
apiVersion: apps/v1
kind: Deployment
metadata: {name: press}
spec:
  selector: {matchLabels: {app: press}}
  template:
    metadata: {labels: {app: press}}
    spec:
      containers:
      - name: press
        image: test.local/haproxy:1
        command: [/usr/sbin/haproxy, -db, -f, /etc/press/press.cfg]
        readinessProbe: {tcpSocket: {port: 8443}, periodSeconds: 1}
        volumeMounts: [{name: tls, mountPath: /tls}, {name: behaviour, mountPath: /etc/press}]
      volumes:
      - {name: tls, secret: {secretName: press}}
      - {name: behaviour, configMap: {name: press}}
---
apiVersion: v1
kind: Service
metadata: {name: press}
spec: {selector: {app: press}, ports: [{port: 443, targetPort: 8443}]}
---
apiVersion: admissionregistration.k8s.io/v1
kind: MutatingWebhookConfiguration
metadata: {name: {{ .Release.Name }}}
webhooks:
- name: books.press.example.com
  clientConfig:
    service: {namespace: {{ .Release.Namespace }}, name: press, path: /proofread}
    caBundle: {{ index $tls "ca.pem" }}
  rules: [{apiGroups: [press.example.com], apiVersions: [v1], operations: [CREATE], resources: [books]}]
  # The book of the chart itself comes before the server is ready.
  objectSelector: {matchExpressions: [{key: app.kubernetes.io/managed-by, operator: NotIn, values: [Helm]}]}
  sideEffects: None
  admissionReviewVersions: [v1]
"#,
    ),
];

fn book(name: &str) -> String {
    format!(
        "{{apiVersion: press.example.com/v1, kind: Book, metadata: {{name: {name}}}, spec: {{pages: 3}}}}"
    )
}

/// Helm as its makers have it: `scripts/install-deps test` puts it there.
pub(super) const HELM: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/../../target/tools/helm/bin/helm");

fn helm(cluster: &LocalCluster, arguments: &[&str]) -> Result<String> {
    ensure!(Path::new(HELM).exists(), "{HELM} is missing: run scripts/install-deps compat");
    let mut command = cluster.host.command(HELM);
    command.env("KUBECONFIG", cluster.kubeconfig()).env("HOME", cluster.directory.path()).args(arguments);
    run_ok(&mut command)
}

#[test]
fn a_chart_installs_upgrades_and_uninstalls() -> Result<()> {
    sandbox!();
    let cluster = local_cluster()?;
    import_haproxy(&cluster)?;
    let chart = cluster.directory.path().join("press");
    for (name, text) in CHART {
        let file = chart.join(name);
        fs::create_dir_all(file.parent().context("a file of the chart is in a directory")?)?;
        fs::write(file, text)?;
    }
    let chart = chart.to_str().context("the path is text")?;
    let image = format!("image={BUSYBOX}");
    let spec =
        |name: &str| cluster.kubectl(&["get", "book", name, "-o", "jsonpath={.spec.pages} {.spec.title}"]);

    helm(&cluster, &["install", "first", chart, "--set", &image, "--wait", "--timeout", "60s"])?;
    ensure!(spec("first")? == "1 untitled");
    ensure!(cluster.kubectl(&["logs", "job/proof"])?.trim() == "1 pages", "the hook has run");
    // The pod is ready a moment before the Service knows it.
    let create = || cluster.apply(&book("second")).map(drop);
    until("the webhook lets pass", Duration::from_secs(60), create)?;
    ensure!(spec("second")? == "3 Proofread", "the webhook has changed the title");
    let upgrade =
        ["upgrade", "first", chart, "--reuse-values", "--set", "pages=2", "--wait", "--timeout", "60s"];
    helm(&cluster, &upgrade)?;
    ensure!(spec("first")? == "2 untitled");
    ensure!(cluster.kubectl(&["logs", "job/proof"])?.trim() == "2 pages", "the hook has run again");
    let bad = helm(&cluster, &["upgrade", "first", chart, "--reuse-values", "--set", "pages=0"]);
    let why = bad.err().context("a book without pages is none")?.to_string();
    ensure!(why.contains("spec.pages in body should be greater than or equal to 1"), "{why}");

    helm(&cluster, &["rollback", "first", "1", "--wait", "--timeout", "60s"])?;
    ensure!(spec("first")? == "1 untitled");
    let history = helm(&cluster, &["history", "first", "-o", "json"])?;
    ensure!(history.contains("\"revision\":4") && history.contains("Rollback to 1"), "{history}");
    cluster.apply(&book("third"))?;
    ensure!(spec("third")? == "3 Proofread", "the webhook has outlived the changes");

    helm(&cluster, &["uninstall", "first", "--wait", "--timeout", "60s"])?;
    // Helm leaves definitions, whose objects may be others'.
    let left = cluster.kubectl(&["get", "books", "-o", "name"])?;
    ensure!(left.lines().eq(["book.press.example.com/second", "book.press.example.com/third"]), "{left}");
    cluster.apply(&book("fourth"))?;
    ensure!(spec("fourth")? == "3 untitled", "the webhook is gone");
    Ok(())
}

#[test]
fn a_chart_is_pushed_to_the_built_in_registry_and_installed_from_there() -> Result<()> {
    sandbox!();
    let cluster = LocalCluster::start(crate::binary(), &["--registry"])?;
    let directory = cluster.directory.path().to_string_lossy();
    fs::create_dir_all(format!("{directory}/note/templates"))?;
    fs::write(format!("{directory}/note/Chart.yaml"), "{apiVersion: v2, name: note, version: 1.0.0}")?;
    let note = "{apiVersion: v1, kind: ConfigMap, metadata: {name: note}, data: {text: pushed}}";
    fs::write(format!("{directory}/note/templates/note.yaml"), note)?;
    helm(&cluster, &["package", &format!("{directory}/note"), "--destination", &directory])?;
    helm(
        &cluster,
        &["push", "--plain-http", &format!("{directory}/note-1.0.0.tgz"), "oci://localhost:5000/charts"],
    )?;
    helm(&cluster, &["install", "--plain-http", "note", "oci://localhost:5000/charts/note"])?;
    assert_eq!(cluster.kubectl(&["get", "configmap/note", "-o=jsonpath={.data.text}"])?, "pushed");
    Ok(())
}
