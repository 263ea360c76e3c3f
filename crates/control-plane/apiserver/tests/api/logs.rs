//! No secret is logged at any log level. The test has its own process, since it captures the process-wide log.
#![allow(clippy::unwrap_used, reason = "a failed step fails the test")]

use std::io::Write;
use std::sync::Arc;

use isopod_api::json;
use isopod_apiserver::layers::PeerCertificates;
use parking_lot::Mutex;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio_util::sync::CancellationToken;

use crate::support::{Caller, guarded_server};
use crate::webhooks::server as webhook;

#[derive(Clone, Default)]
struct LogBuffer(Arc<Mutex<Vec<u8>>>);

impl Write for LogBuffer {
    fn write(&mut self, bytes: &[u8]) -> std::io::Result<usize> {
        self.0.lock().extend_from_slice(bytes);
        Ok(bytes.len())
    }
    fn flush(&mut self) -> std::io::Result<()> {
        Ok(())
    }
}

#[tokio::test]
async fn no_credential_and_no_secret_is_logged() {
    isopod_testkit::own_process!();
    let written = LogBuffer::default();
    let writer = written.clone();
    tracing_subscriber::fmt().with_env_filter("trace").with_writer(move || writer.clone()).init();
    let server = guarded_server().await;
    let admin = Caller::of(&server, "admin", &["system:masters"]);
    let secrets = "/api/v1/namespaces/default/secrets";
    let secret = json!({"metadata": {"name": "s"}, "stringData": {"k": "hidden-value-1"}});
    assert_eq!(admin.post(secrets, &secret).await.code, 201);
    assert_eq!(admin.get(secrets).await.code, 200);
    let wrong = json!({"metadata": {"name": "t"}, "data": {"k": "hidden-value-2"}});
    assert_eq!(admin.post(secrets, &wrong).await.code, 400);
    let wrong = json!({"metadata": {"name": "t"}, "stringData": {"not a key": "hidden-value-3"}});
    assert_eq!(admin.post(secrets, &wrong).await.code, 422);
    let account = json!({"metadata": {"name": "a"}});
    assert_eq!(admin.post("/api/v1/namespaces/default/serviceaccounts", &account).await.code, 201);
    let path = "/api/v1/namespaces/default/serviceaccounts/a/token";
    let token = admin.post(path, &json!({"spec": {}})).await.body;
    let token = token["status"]["token"].as_str().unwrap().to_owned();
    let review = json!({"spec": {"token": "hidden-value-4"}});
    assert_eq!(admin.post("/apis/authentication.k8s.io/v1/tokenreviews", &review).await.code, 201);
    for credential in [&token, "hidden-value-5", "abcdef.hiddenvalue6hid"] {
        let (mut near, far) = tokio::io::duplex(256 * 1024);
        tokio::spawn(Arc::clone(&server).connection(
            far,
            PeerCertificates::default(),
            CancellationToken::new(),
        ));
        let request = format!(
            "GET {secrets} HTTP/1.1\r\nhost: x\r\nauthorization: Bearer {credential}\r\nconnection: close\r\n\r\n"
        );
        near.write_all(request.as_bytes()).await.unwrap();
        let mut answer = String::new();
        near.read_to_string(&mut answer).await.unwrap();
        assert!(answer.starts_with("HTTP/1.1 40"), "{answer}");
    }
    // A webhook that breaks may quote what it was sent.
    let hook = webhook::Hook::start(&["127.0.0.1"], |_, request| {
        let quoted = request["object"]["data"].to_string();
        webhook::Reply::Raw(http::StatusCode::INTERNAL_SERVER_ERROR, "", quoted.into_bytes())
    });
    let hook = hook.await;
    let rule =
        json!({"operations": ["CREATE"], "apiGroups": [""], "apiVersions": ["v1"], "resources": ["secrets"]});
    let judge = json!({"name": "a.example.com", "clientConfig": hook.client("/"), "rules": [rule],
        "sideEffects": "None", "admissionReviewVersions": ["v1"]});
    let judges = json!({"metadata": {"name": "a"}, "webhooks": [judge]});
    let uri = "/apis/admissionregistration.k8s.io/v1/validatingwebhookconfigurations";
    assert_eq!(admin.post(uri, &judges).await.code, 201);
    let secret = json!({"metadata": {"name": "u"}, "stringData": {"k": "hidden-value-7"}});
    let refused = admin.post(secrets, &secret).await;
    assert!(refused.body["message"].as_str().unwrap().contains("aGlkZGVu"), "{}", refused.body);
    server.stop();
    let text = String::from_utf8_lossy(&written.0.lock()).into_owned();
    // Something is logged, or this would show nothing.
    assert!(text.contains("credentials refused"), "{text}");
    assert!(text.contains("the server responded with the status code 500"), "{text}");
    let payload = token.split('.').nth(1).unwrap();
    for hidden in ["hidden-value", "hiddenvalue6hid", &*token, payload, "aGlkZGVu"] {
        assert!(!text.contains(hidden), "{hidden} in {text}");
    }
}
