//! Publishes the trusted CAs to extension API servers in `kube-system/extension-apiserver-authentication`.

use isopod_api::status::Status;
use isopod_api::{Value, json};

use crate::authn::Config;
use crate::objects::Objects;

const NAMESPACE: &str = "kube-system";
pub(super) const NAME: &str = "extension-apiserver-authentication";

pub(super) async fn ensure(config: &Config, objects: &dyn Objects) -> Result<(), Status> {
    let mut data = json!({});
    if !config.client_ca_pem.is_empty() {
        data["client-ca-file"] = json!(config.client_ca_pem);
    }
    if !config.front_proxy_ca_pem.is_empty() {
        let list = |items: &[String]| json!(json!(items).to_string());
        let headers = &config.front_proxy_headers;
        data["requestheader-client-ca-file"] = json!(config.front_proxy_ca_pem);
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
