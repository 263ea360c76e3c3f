//! Publishes the trusted CAs to extension API servers in `kube-system/extension-apiserver-authentication`.

use std::sync::Arc;

use isopod_api::status::Status;
use isopod_api::{Value, json};

use crate::authn::Config;
use crate::objects::Objects;

const NAMESPACE: &str = "kube-system";
pub(super) const NAME: &str = "extension-apiserver-authentication";

/// The CA bundles, which change with their files.
pub(super) fn bundles(config: &Config) -> Vec<Arc<str>> {
    config.client_cas().iter().map(|trust| trust.pem()).collect()
}

/// Publishes the CAs if they are no longer the `published` ones. Only a change of its own files makes a server write,
/// so servers with different files do not keep overwriting each other.
pub(super) async fn follow(
    config: &Config,
    objects: &dyn Objects,
    published: &mut Vec<Arc<str>>,
) -> Result<(), Status> {
    let current = bundles(config);
    if current != *published {
        ensure(config, objects).await?;
        *published = current;
    }
    Ok(())
}

pub(super) async fn ensure(config: &Config, objects: &dyn Objects) -> Result<(), Status> {
    let mut data = json!({});
    if let Some(trust) = &config.client_ca {
        data["client-ca-file"] = json!(trust.pem().to_string());
    }
    if let Some(trust) = &config.front_proxy_ca {
        let list = |items: &[String]| json!(json!(items).to_string());
        let headers = &config.front_proxy_headers;
        data["requestheader-client-ca-file"] = json!(trust.pem().to_string());
        data["requestheader-allowed-names"] = list(&config.front_proxy_names);
        data["requestheader-username-headers"] = list(&headers.username);
        data["requestheader-uid-headers"] = list(&headers.uid);
        data["requestheader-group-headers"] = list(&headers.group);
        data["requestheader-extra-headers-prefix"] = list(&headers.extra_prefix);
    }
    if data == json!({}) {
        return Ok(());
    }
    let map = json!({"metadata": {"name": NAME}, "data": data});
    objects.ensure("", "configmaps", NAMESPACE, map).await?;
    let mut change = |mut current: Value| {
        let differs = current["data"] != data;
        current["data"] = data.clone();
        Ok(differs.then_some(current))
    };
    objects.update("", "configmaps", NAMESPACE, NAME, &mut change).await.map(|_| ())
}
