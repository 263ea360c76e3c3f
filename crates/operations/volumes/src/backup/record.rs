//! Records a backup in the cluster, for `isopod status`, `isopod volume list`, metrics and the console.

use anyhow::Result;
use isopod_api::keys::{BACKUP_ERROR, LAST_BACKUP};
use isopod_client::api_error::has_code;
use isopod_local_volume::backups::{self, CONFIG_MAP, NAMESPACE, Run};
use k8s_openapi::api::core::v1::ConfigMap;
use serde_json::json;

use super::create::Outcomes;
use super::objects::{collection, get, request};

/// Other servers may record their backups at the same time.
const TRIES: usize = 5;

pub(super) fn write(api: &kube::Client, run: &Run, outcomes: &Outcomes) -> Result<()> {
    for (volume, outcome) in outcomes {
        let annotations = match outcome {
            Ok(()) => json!({LAST_BACKUP: format!("{:.0}", run.time), BACKUP_ERROR: null}),
            Err(why) => json!({BACKUP_ERROR: why}),
        };
        let (path, patch) = (
            format!("/api/v1/persistentvolumes/{volume}"),
            json!({"metadata": {"annotations": annotations}}),
        );
        match request(api, "PATCH", &path, &patch) {
            Err(error) if !has_code(&error, 404) => return Err(error.into()),
            _ => {}
        }
    }
    let all = collection("v1", Some(NAMESPACE), "configmaps");
    let (own, mut tries) = (format!("{all}/{CONFIG_MAP}"), 0);
    loop {
        let old = get(api, &own)?;
        let (method, path) = if old.is_some() { ("PUT", &own) } else { ("POST", &all) };
        let mut map: ConfigMap = old.map(serde_json::from_value).transpose()?.unwrap_or_default();
        backups::add(&mut map, run.clone());
        tries += 1;
        match request(api, method, path, &serde_json::to_value(&map)?) {
            Err(error) if has_code(&error, 409) && tries < TRIES => {}
            written => return Ok(written.map(drop)?),
        }
    }
}
