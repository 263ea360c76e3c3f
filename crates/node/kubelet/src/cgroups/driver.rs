//! Asks the container runtime for its cgroup driver (KEP-4033).

use std::collections::BTreeMap;

use isopod_cri::{Code, RuntimeService, v1};
use serde::Deserialize;

use crate::config::CgroupDriver;

/// The runtime's cgroup driver; `None` if it does not report one.
pub(crate) async fn of_runtime(
    runtime: &dyn RuntimeService,
) -> Result<Option<CgroupDriver>, isopod_cri::Error> {
    match runtime.runtime_config(v1::RuntimeConfigRequest {}).await {
        Ok(config) => {
            Ok(config.linux.map(|linux| driver(linux.cgroup_driver == v1::CgroupDriver::Systemd as i32)))
        }
        // containerd before 2.0, which Debian 12 and Ubuntu 22.04 ship, has its configuration in the verbose status.
        Err(error) if error.code == Code::Unimplemented => {
            let status = runtime.status(v1::StatusRequest { verbose: true }).await?;
            Ok(status.info.get("config").and_then(|config| of_containerd(config)))
        }
        Err(error) => Err(error),
    }
}

fn driver(is_systemd: bool) -> CgroupDriver {
    if is_systemd { CgroupDriver::Systemd } else { CgroupDriver::Cgroupfs }
}

/// The configuration of containerd's CRI plugin.
#[derive(Deserialize)]
#[serde(rename_all = "camelCase")]
struct PluginConfig {
    containerd: Handlers,
    /// The setting of the legacy runtime.
    #[serde(default)]
    systemd_cgroup: bool,
}

#[derive(Deserialize)]
#[serde(rename_all = "camelCase")]
struct Handlers {
    default_runtime_name: String,
    runtimes: BTreeMap<String, Handler>,
}

#[derive(Deserialize)]
struct Handler {
    options: Option<RuncOptions>,
}

#[derive(Deserialize)]
#[serde(rename_all = "PascalCase")]
struct RuncOptions {
    #[serde(default)]
    systemd_cgroup: bool,
}

/// The driver of containerd's default runtime handler.
fn of_containerd(config: &str) -> Option<CgroupDriver> {
    let PluginConfig { containerd, systemd_cgroup } = serde_json::from_str(config).ok()?;
    let options = containerd.runtimes.get(&containerd.default_runtime_name)?.options.as_ref();
    Some(driver(systemd_cgroup || options.is_some_and(|options| options.systemd_cgroup)))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn cgroup_driver_comes_from_containerds_default_runtime_handler() {
        let config = |default: &str| {
            let handlers = r#"{"runc": {"options": {"SystemdCgroup": true}}, "plain": {"options": null}}"#;
            format!(r#"{{"containerd": {{"defaultRuntimeName": "{default}", "runtimes": {handlers}}}}}"#)
        };
        assert_eq!(of_containerd(&config("runc")), Some(CgroupDriver::Systemd));
        assert_eq!(of_containerd(&config("plain")), Some(CgroupDriver::Cgroupfs));
        assert_eq!((of_containerd("{}"), of_containerd("other")), (None, None));
    }
}
