//! The pool's I/O: probes addresses on this server's link, and keeps the pool's history in a ConfigMap.

use std::net::IpAddr;
use std::sync::Arc;
use std::time::Duration;

use isopod_api::error_chain::with_causes;
use isopod_api::kind::BuiltInKind;
use isopod_api::view::core::{ConfigMap, Node, Service};
use isopod_client::api_error::has_code;
use isopod_client::{Api, Client, ObjectKey};
use isopod_controller_manager_core::plan::ApiError;
use isopod_controller_manager_core::service_lb::{Assignment, History, Pool, PoolRange, Probes, Step};
use kube::api::{Patch, PatchParams};
use parking_lot::Mutex;

use crate::request;

const CONFIG_MAP: &str = "isopod-address-pool";
const KEY: &str = "history";
/// How long a node may go on answering for an address that was released.
const RELEASE_TIME: Duration = Duration::from_secs(2);
/// When to look again at an address that another machine has, or to store the history after a failure.
const RETRY: Duration = Duration::from_secs(30);

pub(super) struct Allocator {
    pool: Mutex<Pool>,
    /// What the ConfigMap has; `None` until a Service needs the pool.
    stored: tokio::sync::Mutex<Option<History>>,
}

pub(super) struct Allocation {
    /// `None` if the pool does not serve the Service.
    pub(super) assignment: Option<Assignment>,
    pub(super) retry_after: Option<Duration>,
}

impl Allocator {
    pub(super) fn new(ranges: Vec<PoolRange>) -> Self {
        Self { pool: Mutex::new(Pool::new(ranges)), stored: tokio::sync::Mutex::default() }
    }

    pub(super) fn serves(&self, service: &Service, nodes: &[Arc<Node>]) -> bool {
        self.pool.lock().serves(service, nodes)
    }

    /// Assigns or frees the addresses of a Service. `all` returns the Services that have or want any.
    pub(super) async fn allocate(
        &self,
        client: &Client,
        key: &ObjectKey,
        service: Option<&Service>,
        all: &(dyn Fn() -> Vec<Arc<Service>> + Sync),
        nodes: &[Arc<Node>],
    ) -> Result<Allocation, ApiError> {
        let maps = Api::<ConfigMap>::namespaced(client.clone(), "kube-system");
        let (mut probes, mut assignment) = (Probes::new(), None);
        if let Some(service) = service.filter(|service| self.serves(service, nodes)) {
            self.load(&maps).await.map_err(request::error)?;
            while assignment.is_none() {
                let step = self.pool.lock().assign(service, &all(), nodes, &probes);
                match step {
                    Step::Probe { address, was_assigned } => {
                        drop(probes.insert(address, holder(address, was_assigned).await))
                    }
                    Step::Done(done) => assignment = Some(done),
                }
            }
        } else {
            self.pool.lock().forget(key.as_str());
        }
        let is_stored = self.store(&maps).await;
        let retry_after = (!is_stored || probes.values().any(Option::is_some)).then_some(RETRY);
        Ok(Allocation { assignment, retry_after })
    }

    async fn load(&self, maps: &Api<ConfigMap>) -> kube::Result<()> {
        let mut stored = self.stored.lock().await;
        if stored.is_none() {
            let map = match maps.get_opt(CONFIG_MAP).await {
                // API servers of an earlier release have not created the Role.
                Err(error) if has_code(&error, 403) => None,
                found => found?,
            };
            let history =
                map.and_then(|map| serde_json::from_str(map.data().get(KEY)?).ok()).unwrap_or_default();
            self.pool.lock().history.clone_from(stored.insert(history));
        }
        Ok(())
    }

    /// A failure holds up no Service, since the history only matters when one is created again.
    async fn store(&self, maps: &Api<ConfigMap>) -> bool {
        let mut stored = self.stored.lock().await;
        let history = self.pool.lock().history.clone();
        if stored.as_ref().is_none_or(|stored| *stored == history) {
            return true;
        }
        let mut map = ConfigMap::named("", CONFIG_MAP);
        map.data_mut().insert(KEY, serde_json::json!(history).to_string());
        let patch = Patch::Apply(map);
        match maps.patch(CONFIG_MAP, &PatchParams::apply(CONFIG_MAP).force(), &patch).await {
            Ok(_) => stored.replace(history).is_some(),
            Err(error) => {
                tracing::warn!(%error, "failed to record the addresses of the load balancer pool");
                false
            }
        }
    }
}

/// The machine outside the cluster that has an address. Where this server cannot tell, the nodes' election notices it later.
async fn holder(address: IpAddr, was_assigned: bool) -> Option<String> {
    let mut found = isopod_connections::virtual_ip::holder(address).await;
    if was_assigned && matches!(found, Ok(Some(_))) {
        tokio::time::sleep(RELEASE_TIME).await;
        found = isopod_connections::virtual_ip::holder(address).await;
    }
    let machine = match found {
        Ok(mac) => format!("the machine {}", mac?.map(|byte| format!("{byte:02x}")).join(":")),
        Err(isopod_connections::virtual_ip::Error::OwnAddress) => "an interface of a server".to_owned(),
        Err(error) => {
            tracing::debug!(%address, error = with_causes(&error), "failed to probe an address of the pool");
            return None;
        }
    };
    tracing::info!(%address, "skipping an address of the load balancer pool: {machine} already uses it");
    Some(machine)
}
