//! KMS encryption of Secrets: stored format, key rotation and a misbehaving plugin.
#![allow(clippy::unwrap_used, reason = "a failed step fails the test")]

use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use isopod_api::json;
use isopod_apiserver::ApiServer;
use isopod_apiserver::registry::encryption;
use isopod_kv::{RangeRequest, Store as _};
use isopod_testkit::kms::{KmsBehaviour, KmsPlugin};

use crate::support::memory_store::MemoryStore;
use crate::support::{Caller, config, server_of};

const SECRETS: &str = "/api/v1/namespaces/default/secrets";
const MAPS: &str = "/api/v1/namespaces/default/configmaps";
const PREFIX: &[u8] = b"k8s:enc:kms:v2:vault:";
/// Generous enough for a busy machine.
const TIMEOUT: Duration = Duration::from_secs(60);

async fn server(store: &Arc<MemoryStore>, socket: &Path, timeout: &str) -> Arc<ApiServer> {
    let endpoint = format!("unix://{}", socket.display());
    let text = json!({"kind": "EncryptionConfiguration", "apiVersion": "apiserver.config.k8s.io/v1", "resources": [
        {"resources": ["secrets"], "providers": [
            {"kms": {"apiVersion": "v2", "name": "vault", "endpoint": endpoint, "timeout": timeout}},
            {"identity": {}}]}]});
    let mut config = config();
    config.encryption = Some(Arc::new(encryption::parse(&text.to_string()).unwrap()));
    server_of(config, store.clone(), |_| {}).await
}

async fn stored(store: &MemoryStore, name: &str) -> Vec<u8> {
    let response = store.range(RangeRequest::key(format!("/registry/secrets/default/{name}"))).await.unwrap();
    response.kvs[0].value.to_vec()
}

fn holds(haystack: &[u8], needle: &str) -> bool {
    haystack.windows(needle.len()).any(|window| window == needle.as_bytes())
}

async fn create(caller: &Caller, name: &str) -> u16 {
    let secret = json!({"metadata": {"name": name}, "stringData": {"k": "hidden-value"}});
    caller.post(SECRETS, &secret).await.code
}

/// Waits until a request is answered with a code.
async fn wait_for_status(caller: &Caller, uri: &str, code: u16) {
    let waited = tokio::time::timeout(TIMEOUT, async {
        while caller.get(uri).await.code != code {
            tokio::time::sleep(Duration::from_millis(20)).await;
        }
    });
    waited.await.unwrap_or_else(|_| panic!("{uri} is not answered with {code}"));
}

/// Advances the server's clocks.
async fn advance_clock(seconds: u64) {
    tokio::time::pause();
    tokio::time::advance(Duration::from_secs(seconds)).await;
    tokio::time::resume();
}

#[tokio::test]
async fn secrets_are_kms_encrypted_and_reencrypted_after_key_rotation() {
    let directory = tempfile::tempdir().unwrap();
    let socket = directory.path().join("kms.sock");
    let plugin = KmsPlugin::start(&socket).unwrap();
    let store = MemoryStore::new();
    let first = server(&store, &socket, "30s").await;
    let caller = Caller::new(&first);
    assert_eq!(create(&caller, "s").await, 201);
    let raw = stored(&store, "s").await;
    assert!(raw.starts_with(PREFIX) && holds(&raw, "key-1") && !holds(&raw, "hidden-value"));
    assert_eq!(caller.get("/readyz/kms-providers").await.code, 200);

    // Another server has another seed, and reads what the first one wrote.
    let second = server(&store, &socket, "30s").await;
    let other = Caller::new(&second);
    let secret = other.get(&format!("{SECRETS}/s")).await;
    assert_eq!(secret.body["data"]["k"], "aGlkZGVuLXZhbHVl");
    assert_eq!(create(&other, "t").await, 201);
    wait_for_status(&caller, &format!("{SECRETS}/t"), 200).await;

    // After key rotation, old values stay readable and a no-op update re-encrypts them.
    plugin.key.send_replace("key-2");
    advance_clock(61).await;
    let renewed = tokio::time::timeout(TIMEOUT, async {
        loop {
            let secret = caller.get(&format!("{SECRETS}/s")).await;
            assert_eq!(secret.code, 200, "{}", secret.body);
            assert_eq!(caller.put(&format!("{SECRETS}/s"), &secret.body).await.code, 200);
            let raw = stored(&store, "s").await;
            if holds(&raw, "key-2") {
                return raw;
            }
            tokio::time::sleep(Duration::from_millis(20)).await;
        }
    });
    let renewed = renewed.await.unwrap();
    let secret = caller.get(&format!("{SECRETS}/s")).await;
    assert_eq!(caller.put(&format!("{SECRETS}/s"), &secret.body).await.code, 200);
    assert_eq!(stored(&store, "s").await, renewed, "once is enough");
    first.stop();
    second.stop();
}

#[tokio::test]
async fn failing_kms_plugin_fails_only_the_requests_that_need_it() {
    let directory = tempfile::tempdir().unwrap();
    let socket = directory.path().join("kms.sock");
    let plugin = KmsPlugin::start(&socket).unwrap();
    let store = MemoryStore::new();
    let first = server(&store, &socket, "30s").await;
    let caller = Caller::new(&first);
    assert_eq!(create(&caller, "s").await, 201);
    plugin.manner.send_replace(KmsBehaviour::Fails);
    // A server with a cached key keeps using it for a while.
    assert_eq!(create(&caller, "t").await, 201);
    advance_clock(61).await;
    wait_for_status(&caller, "/readyz/kms-providers", 500).await;
    assert_eq!((caller.get("/healthz").await.code, caller.get("/livez").await.code), (500, 200));
    assert_eq!((create(&caller, "u").await, caller.get(&format!("{SECRETS}/s")).await.code), (201, 200));
    advance_clock(180).await;
    assert_eq!((create(&caller, "v").await, caller.get(&format!("{SECRETS}/s")).await.code), (500, 200));
    first.stop();

    // A server without one cannot read or write Secrets, but serves everything else.
    for manner in [KmsBehaviour::Hangs, KmsBehaviour::Garbage, KmsBehaviour::Fails] {
        plugin.manner.send_replace(manner);
        let server = server(&store, &socket, "100ms").await;
        let caller = Caller::new(&server);
        let secrets = caller.get(SECRETS).await;
        assert_eq!(secrets.code, 500, "{manner:?}: they are not taken for lost: {}", secrets.body);
        assert_eq!(create(&caller, "w").await, 500, "{manner:?}");
        assert_eq!(caller.get("/readyz/kms-providers").await.code, 500, "{manner:?}");
        assert_eq!(caller.get(MAPS).await.code, 200, "{manner:?}");
        server.stop();
    }

    // It comes back while the server runs.
    let server = server(&store, &socket, "30s").await;
    let caller = Caller::new(&server);
    assert_eq!(caller.get(SECRETS).await.code, 500);
    plugin.manner.send_replace(KmsBehaviour::Well);
    advance_clock(4).await;
    wait_for_status(&caller, &format!("{SECRETS}/s"), 200).await;
    wait_for_status(&caller, "/readyz/kms-providers", 200).await;
    assert_eq!(create(&caller, "x").await, 201);
    server.stop();
}

#[tokio::test]
async fn a_server_that_cannot_decrypt_config_maps_serves_everything_else() {
    let text = json!({"kind": "EncryptionConfiguration", "apiVersion": "apiserver.config.k8s.io/v1", "resources": [
        {"resources": ["configmaps"], "providers": [
            {"aesgcm": {"keys": [{"name": "a", "secret": "MDEyMzQ1Njc4OWFiY2RlZg=="}]}}]}]});
    let (store, mut encrypting) = (MemoryStore::new(), config());
    encrypting.encryption = Some(Arc::new(encryption::parse(&text.to_string()).unwrap()));
    server_of(encrypting, store.clone(), |_| {}).await.stop();

    let server = server_of(config(), store, |_| {}).await;
    let caller = Caller::new(&server);
    let map =
        "/api/v1/namespaces/kube-system/configmaps/kube-apiserver-legacy-service-account-token-tracking";
    assert_eq!((caller.get(map).await.code, create(&caller, "s").await), (500, 201));
    server.stop();
}
