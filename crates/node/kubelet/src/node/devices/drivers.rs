//! Registration of DRA drivers, and cleanup after them.
//!
//! Pods must not be scheduled here for devices that no driver can prepare. The kubelet therefore deletes the
//! ResourceSlices of a deregistered driver, and those of all drivers at startup, until they register again.

use std::sync::Arc;
use std::time::Duration;

use async_trait::async_trait;
use isopod_plugin_api::Socket;
use isopod_plugin_api::dra::VERSIONS;
use k8s_openapi::api::resource::v1::ResourceSlice;
use kube::Api;
use kube::api::{DeleteParams, ListParams};

use super::Context;
use super::{RETRY, driver_health::Listener};
use crate::plugins::{Plugin, RegisterError, Registrar};

/// How long a driver may be unregistered before its ResourceSlices are deleted; it may only be restarting.
const GRACE: Duration = Duration::from_secs(30);

/// A registered driver.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Driver {
    pub(super) socket: Socket,
    /// Its gRPC method paths.
    pub(super) prepare: &'static str,
    pub(super) unprepare: &'static str,
}

/// Registers and deregisters DRA drivers.
pub(crate) struct DraDrivers(pub(crate) Arc<Context>);

#[async_trait]
impl Registrar for DraDrivers {
    async fn register(&self, plugin: &Plugin) -> Result<(), RegisterError> {
        let served =
            VERSIONS.iter().find(|(version, ..)| plugin.versions.iter().any(|known| known == version));
        let Some((_, prepare, unprepare)) = served else {
            let supported = VERSIONS.iter().map(|(version, ..)| *version).collect();
            return Err(RegisterError::UnsupportedDraService { offered: plugin.versions.clone(), supported });
        };
        let socket = Socket::new(&self.0.config.locate(&plugin.endpoint));
        let listener = Listener::start(&self.0, &plugin.name, socket.clone());
        self.0.registry.listeners.lock().insert(plugin.name.clone(), listener);
        let driver = Driver { socket, prepare, unprepare };
        self.0.registry.drivers.write().insert(plugin.name.clone(), driver);
        Ok(())
    }

    async fn deregister(&self, plugin: &Plugin) {
        let socket = Socket::new(&self.0.config.locate(&plugin.endpoint));
        {
            let mut drivers = self.0.registry.drivers.write();
            // Another instance may have registered with another socket.
            if drivers.get(&plugin.name).is_none_or(|driver| driver.socket != socket) {
                return;
            }
            drivers.remove(&plugin.name);
        }
        if self.0.registry.listeners.lock().remove(&plugin.name).is_some() {
            self.0.registry.changed.notify_one();
        }
        let (cx, name) = (self.0.clone(), plugin.name.clone());
        tokio::spawn(async move {
            tokio::select! {
                () = cx.shutdown.cancelled() => {}
                () = async {
                    tokio::time::sleep(GRACE).await;
                    remove_slices(&cx, Some(&name)).await;
                } => {}
            }
        });
    }
}

/// Deletes this node's ResourceSlices of one unregistered driver, or of all of them.
pub(super) async fn remove_slices(cx: &Context, driver: Option<&str>) {
    let api: Api<ResourceSlice> = Api::all(cx.client.clone());
    let mut fields = format!("spec.nodeName={}", cx.config.node_name);
    if let Some(driver) = driver {
        fields = format!("{fields},spec.driver={driver}");
    }
    loop {
        if driver.is_some_and(|name| cx.registry.drivers.read().contains_key(name)) {
            return;
        }
        let list = ListParams::default().fields(&fields);
        match api.delete_collection(&DeleteParams::default(), &list).await {
            Ok(_) => return,
            Err(error) => {
                tracing::debug!(%error, "failed to delete ResourceSlices, retrying");
                tokio::time::sleep(RETRY).await;
            }
        }
    }
}
