//! An admission webhook in a pod, reached through its Service.

use anyhow::{Result, ensure};
use isopod_testkit::{Image, LocalCluster, run_ok, until};
use std::path::Path;
use std::process::Command;
use std::time::Duration;

use crate::{local_cluster, sandbox};

/// Debian's HAProxy says itself what its answer is.
const HAPROXY_CONFIG: &str = r#"
defaults
  mode http
  timeout client 10s
frontend hook
  bind :8443 ssl crt /tls/hook.pem
  option http-buffer-request
  http-request set-var(txn.uid) req.body,json_query('$.request.uid')
  acl red req.body,json_query('$.request.object.data.color') -m str red
  http-request return status 200 content-type application/json lf-string '{"apiVersion":"admission.k8s.io/v1","kind":"AdmissionReview","response":{"uid":"%[var(txn.uid)]","allowed":false,"status":{"message":"red is taken"}}}' if red
  http-request return status 200 content-type application/json lf-string '{"apiVersion":"admission.k8s.io/v1","kind":"AdmissionReview","response":{"uid":"%[var(txn.uid)]","allowed":true}}'
"#;

const HOOK: &str = r#"
apiVersion: v1
kind: Pod
metadata: {name: hook, labels: {app: hook}}
spec:
  containers:
  - name: haproxy
    image: test.local/haproxy:1
    readinessProbe: {tcpSocket: {port: 8443}, periodSeconds: 1}
    volumeMounts: [{name: tls, mountPath: /tls}]
  volumes:
  - {name: tls, secret: {secretName: hook}}
---
apiVersion: v1
kind: Service
metadata: {name: hook}
spec: {selector: {app: hook}, ports: [{port: 443, targetPort: 8443}]}
"#;

const CONFIGURATION: &str = r#"
apiVersion: admissionregistration.k8s.io/v1
kind: ValidatingWebhookConfiguration
metadata: {name: colors}
webhooks:
- name: colors.example.com
  clientConfig: {service: {namespace: default, name: hook, path: /judge}, caBundle: BUNDLE}
  rules: [{operations: [CREATE], apiGroups: [""], apiVersions: [v1], resources: [configmaps]}]
  admissionReviewVersions: [v1]
  sideEffects: None
"#;

/// A certificate for the Service that is signed by itself, as `openssl` makes it by default; with its key in one file.
fn certificate(directory: &Path) -> Result<()> {
    let arguments = "req -x509 -newkey ec -pkeyopt ec_paramgen_curve:prime256v1 -nodes -days 2 -subj /CN=hook \
        -addext subjectAltName=DNS:hook.default.svc -keyout key.pem -out certificate.pem";
    run_ok(Command::new("openssl").args(arguments.split_whitespace()).current_dir(directory))?;
    let text = |name: &str| std::fs::read_to_string(directory.join(name));
    std::fs::write(directory.join("hook.pem"), text("certificate.pem")? + &text("key.pem")?)?;
    Ok(())
}

/// Lets pods run Debian's HAProxy, as the image `test.local/haproxy:1`.
pub(crate) fn import_haproxy(cluster: &LocalCluster) -> Result<()> {
    let image = Image::new("test.local/haproxy:1").program(Path::new("/usr/sbin/haproxy"))?;
    let mut image = image.file("/etc/haproxy.cfg", HAPROXY_CONFIG, 0o644);
    image.entrypoint = ["/usr/sbin/haproxy", "-db", "-f", "/etc/haproxy.cfg"].map(str::to_owned).into();
    cluster.import(&image.write(cluster.directory.path())?)?;
    Ok(())
}

#[test]
fn a_webhook_in_a_pod_admits_and_denies_requests() -> Result<()> {
    sandbox!();
    let cluster = local_cluster()?;
    let directory = cluster.directory.path();
    import_haproxy(&cluster)?;
    certificate(directory)?;
    let key = format!("--from-file={}", directory.join("hook.pem").display());
    cluster.kubectl(&["create", "secret", "generic", "hook", &key])?;
    cluster.apply(HOOK)?;
    cluster.kubectl(&["wait", "--for=condition=Ready", "pod/hook", "--timeout=60s"])?;
    let bundle = run_ok(Command::new("base64").arg("-w0").arg(directory.join("certificate.pem")))?;
    cluster.apply(&CONFIGURATION.replace("BUNDLE", &bundle))?;

    // The pod is ready a moment before the Service knows it.
    until("the webhook lets pass", Duration::from_secs(60), || {
        cluster.kubectl(&["create", "configmap", "blue", "--from-literal=color=blue"]).map(drop)
    })?;
    let refused = cluster.kubectl_try(&["create", "configmap", "red", "--from-literal=color=red"])?;
    let want = "admission webhook \"colors.example.com\" denied the request: red is taken";
    ensure!(!refused.ok && refused.err.contains(want), "{refused:?}");

    cluster.kubectl(&["delete", "pod", "hook", "--now"])?;
    let failed = cluster.kubectl_try(&["create", "configmap", "red", "--from-literal=color=red"])?;
    ensure!(!failed.ok && failed.err.contains("failed calling webhook \"colors.example.com\""), "{failed:?}");
    cluster.kubectl(&["delete", "validatingwebhookconfiguration", "colors"])?;
    cluster.kubectl(&["create", "configmap", "red", "--from-literal=color=red"])?;
    Ok(())
}
