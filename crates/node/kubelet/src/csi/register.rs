//! Registration and deregistration of CSI drivers.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use async_trait::async_trait;
use isopod_api::kind::ApiObject;
use isopod_api::view::View;
use isopod_api::view::core::Volume;
use isopod_api::view::storage::CSIDriver;
use isopod_client::Watch;
use parking_lot::Mutex;
use tokio::time::Instant;
use tokio_util::task::AbortOnDropHandle;

use super::Context;
use super::driver::Driver;
use super::{RETRY, RegistrationError, node_info};
use crate::plugins::{Plugin, RegisterError, Registrar};

/// Registers and deregisters CSI drivers.
pub(crate) struct Drivers {
    cx: Arc<Context>,
    /// By driver, the task that refreshes its volume limit.
    limits: Mutex<BTreeMap<String, AbortOnDropHandle<()>>>,
}

impl Drivers {
    pub(crate) fn new(cx: Arc<Context>) -> Self {
        Self { cx, limits: Mutex::default() }
    }

    /// Registers a driver that has no socket once the Node exists, and keeps it until this is dropped.
    pub(crate) async fn keep_inert(self, name: String) {
        let _ = self.cx.node.subscribe().wait_for(|node| !node.uid().is_empty()).await;
        let mut backoff = RETRY;
        while let Err(error) = self.add(Driver::inert(&name, &self.cx.config.node_name)).await {
            tracing::warn!(driver = name, %error, "failed to register CSI driver");
            tokio::time::sleep(backoff.next_delay()).await;
        }
        std::future::pending().await
    }

    async fn add(&self, driver: Driver) -> Result<(), RegistrationError> {
        let (cx, name) = (&self.cx, &driver.name.clone());
        if let Err(error) = node_info::install(cx, &driver).await {
            // The scheduler must not count on the entry of an earlier registration.
            if !cx.registry.driver(name).is_ok_and(|other| other.endpoint != driver.endpoint) {
                self.remove(name).await;
            }
            return Err(error);
        }
        let limits = isopod_files::blocking::spawn(keep_limits(cx.clone(), driver.clone()));
        self.limits.lock().insert(name.clone(), AbortOnDropHandle::new(limits));
        cx.registry.drivers.write().insert(name.clone(), driver);
        // Pods may have waited for it.
        for pod in cx.pods.list() {
            let may_use_it = |v: &Volume| {
                v.csi().is_set()
                    || v.persistent_volume_claim().is_set()
                    || v.ephemeral().is_set()
                    || isopod_rules::csi_translation::inline(v, "").is_some()
            };
            if pod.pod().spec().volumes().iter().any(may_use_it) {
                pod.change(|desired| desired.refresh = true);
            }
        }
        Ok(())
    }

    async fn remove(&self, name: &str) {
        self.limits.lock().remove(name);
        self.cx.registry.drivers.write().remove(name);
        if let Err(error) = node_info::uninstall(&self.cx, name).await {
            tracing::warn!(driver = name, %error, "failed to remove CSI driver from Node and CSINode");
        }
    }
}

/// Refreshes the volume limit at the CSIDriver's `nodeAllocatableUpdatePeriodSeconds`, while that is set.
async fn keep_limits(cx: Arc<Context>, driver: Driver) {
    let mut about = Watch::<CSIDriver>::object(cx.client.clone(), None, &driver.name);
    let mut period = None;
    let mut last = Instant::now();
    loop {
        let due = async {
            match period {
                Some(period) => tokio::time::sleep_until(last + period).await,
                None => std::future::pending().await,
            }
        };
        tokio::select! {
            state = about.state() => {
                if let Ok(state) = state {
                    let seconds = state.and_then(|d| d.spec().node_allocatable_update_period_seconds());
                    let seconds = seconds.and_then(|seconds| u64::try_from(seconds).ok());
                    period = seconds.filter(|seconds| *seconds > 0).map(Duration::from_secs);
                }
                continue;
            }
            () = due => last = Instant::now(),
        }
        if let Err(error) = node_info::install(&cx, &driver).await {
            tracing::warn!(driver = driver.name, %error, "failed to update the volume limit of CSI driver in CSINode");
        }
    }
}

/// The highest CSI version that both sides support.
fn version(versions: &[String]) -> Result<[u64; 3], RegistrationError> {
    let parse = |text: &String| {
        let mut parts = text.trim_start_matches('v').split('.').map(str::parse::<u64>);
        let mut next = || parts.next().map_or(Some(0), Result::ok);
        Some([next()?, next()?, next()?])
    };
    // Only v1.x is backward compatible; v2 may not be.
    let known = versions.iter().filter_map(parse).filter(|v| v[0] <= 1).max();
    match known {
        Some(version) if version[0] == 1 => Ok(version),
        Some([major, minor, patch]) => Err(RegistrationError::VersionTooOld(major, minor, patch)),
        None => Err(RegistrationError::NoSupportedVersion(versions.to_vec())),
    }
}

#[async_trait]
impl Registrar for Drivers {
    async fn register(&self, plugin: &Plugin) -> Result<(), RegisterError> {
        let (cx, name) = (&self.cx, &plugin.name);
        let version = version(&plugin.versions)?;
        if let Ok(other) = cx.registry.driver(name)
            && other.endpoint != plugin.endpoint
            && other.version >= version
        {
            let version = other.version.map(|n| n.to_string()).join(".");
            return Err(RegistrationError::AlreadyRegistered { name: name.clone(), version }.into());
        }
        let socket = cx.config.locate(&plugin.endpoint);
        let driver = Driver::new(name, version, &plugin.endpoint, &socket, &cx.config.data_dir);
        Ok(self.add(driver).await?)
    }

    async fn deregister(&self, plugin: &Plugin) {
        let (cx, name) = (&self.cx, &plugin.name);
        let is_ours = |driver: Driver| driver.endpoint == plugin.endpoint;
        if cx.registry.driver(name).is_ok_and(is_ours) {
            self.remove(name).await;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn highest_v1_csi_version_is_chosen() {
        let check = |list: &[&str]| version(&list.iter().map(ToString::to_string).collect::<Vec<_>>());
        assert_eq!(check(&["1.0.0", "v1.11.0", "1.2"]).unwrap(), [1, 11, 0]);
        assert_eq!(check(&["2.0.0", "1.0.0", "x"]).unwrap(), [1, 0, 0]);
        assert!(check(&["0.3.0"]).unwrap_err().to_string().contains("must be v1.x"));
        assert!(check(&["2.0.0"]).is_err() && check(&[]).is_err());
    }
}
