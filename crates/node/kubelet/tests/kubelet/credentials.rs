//! Tests image pulls with credential provider plugins, some of which fail.

use std::os::unix::fs::PermissionsExt;

use isopod_kubelet::CredentialProviders;

use super::*;

/// The response of a plugin that has the password.
const PLUGIN_RESPONSE: &str = r#"echo '{"kind": "CredentialProviderResponse", "cacheKeyType": "Registry",
    "apiVersion": "credentialprovider.kubelet.k8s.io/v1", "cacheDuration": "1h",
    "auth": {"*.example.com": {"username": "u", "password": "p"}}}'"#;

/// Names, image patterns and scripts of the plugins, which are stored beside the file `asked`.
fn plugins() -> [(&'static str, &'static str, String); 4] {
    let token = r#"*'"serviceAccountToken":"ey'*'"serviceAccountAnnotations":{"team":"blue"}'*"#;
    [
        ("good", "reg.example.com", format!("cat > /dev/null; echo >> ${{0%/*}}/asked; {PLUGIN_RESPONSE}")),
        ("garbage", "reg.example.com", "echo the password is p".to_owned()),
        ("hangs", "reg.example.com", "sleep 1000; echo".to_owned()),
        (
            "tokens",
            "acc.example.com",
            format!("case $(cat) in {token}) {PLUGIN_RESPONSE};; *) exit 1;; esac"),
        ),
    ]
}

fn providers(directory: &std::path::Path) -> CredentialProviders {
    std::fs::create_dir(directory).unwrap();
    let mut all = CredentialProviders::new(directory.to_owned());
    all.time_limit = Duration::from_secs(2);
    for (name, images, script) in plugins() {
        let program = directory.join(name);
        std::fs::write(&program, format!("#!/bin/sh\n{script}\n")).unwrap();
        std::fs::set_permissions(&program, PermissionsExt::from_mode(0o755)).unwrap();
        let mut provider = json!({"name": name, "matchImages": [images], "defaultCacheDuration": "0",
            "apiVersion": "credentialprovider.kubelet.k8s.io/v1"});
        if name == "tokens" {
            provider["tokenAttributes"] = json!({"serviceAccountTokenAudience": "registry",
                "cacheType": "ServiceAccount", "requireServiceAccount": true,
                "requiredServiceAccountAnnotationKeys": ["team"]});
        }
        let file = json!({"apiVersion": "kubelet.config.k8s.io/v1", "kind": "CredentialProviderConfig",
            "providers": [provider]});
        all.add(&file.to_string()).unwrap();
    }
    all
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn credential_provider_plugins_supply_pull_credentials() {
    let node = Node::start_with(|config| {
        config.credential_providers = providers(&config.data_dir.with_file_name("plugins"));
    })
    .await;
    let container = |image: &str| json!([{"name": "c", "image": image}]);
    node.pod("first", json!({"containers": container("reg.example.com/private/app:1")})).await;
    node.until("first", "/status/phase", "Running").await;
    // The response is cached for the whole registry.
    let asked = || std::fs::read(node.dir.path().join("plugins/asked")).unwrap();
    let before = asked();
    node.pod("second", json!({"containers": container("reg.example.com/private/other:1")})).await;
    node.until("second", "/status/phase", "Running").await;
    assert_eq!(asked(), before);

    // A plugin that uses the pod's service account receives it, and the image is recorded for that account.
    let accounts: Api<ServiceAccount> = Api::namespaced(node.client.clone().into(), "default");
    for (name, annotations) in [("blue", json!({"team": "blue"})), ("red", json!({}))] {
        let account = json!({"metadata": {"name": name, "annotations": annotations}});
        accounts.create(&PostParams::default(), &serde_json::from_value(account).unwrap()).await.unwrap();
    }
    let source = json!({"serviceAccountToken": {"path": "token", "audience": "registry"}});
    let spec = |account: &str| {
        json!({"serviceAccountName": account, "containers": container("acc.example.com/private/app:1"),
            "volumes": [{"name": "token", "projected": {"sources": [source]}}]})
    };
    node.pod("blue", spec("blue")).await;
    node.until("blue", "/status/phase", "Running").await;
    node.pod("red", spec("red")).await;
    node.until("red", "/status/containerStatuses/0/state/waiting/reason", "ErrImagePull").await;
    node.pod("again", spec("blue")).await;
    node.until("again", "/status/phase", "Running").await;
    let found = "Container image \"acc.example.com/private/app:1\" already present on machine";
    node.eventually("the image is reported as present", || async {
        let messages = node.events("Pulled").await;
        if messages.iter().any(|text| text.starts_with(found)) {
            Ok(())
        } else {
            Err(format!("{messages:?}"))
        }
    })
    .await;
    node.end().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_docker_configuration_in_the_root_directory_supplies_pull_credentials() {
    let node = Node::start_with(|config| {
        let auths = json!({"auths": {"reg.example.com": {"auth": "dTpw"}}});
        std::fs::create_dir_all(&config.data_dir).unwrap();
        std::fs::write(config.data_dir.join("config.json"), auths.to_string()).unwrap();
    })
    .await;
    node.pod("own", json!({"containers": [{"name": "c", "image": "reg.example.com/private/app:1"}]})).await;
    node.until("own", "/status/phase", "Running").await;
    node.end().await;
}
