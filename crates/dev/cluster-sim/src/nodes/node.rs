//! One node, and the lives of its kubelet.

use std::net::IpAddr;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use isopod_api::identity::{GROUP_NODES, NODE_PREFIX, UserInfo};
use isopod_client::SystemClock;
use isopod_kubelet::{Config, Dependencies, Machine, Tls};
use isopod_pki::tls::{ClientTrust, ServingCertificate};
use parking_lot::Mutex;
use tokio_util::sync::CancellationToken;

use super::runtime::{Connection, Runtime};
use super::{DRIVER, ZONE_LABEL};
use crate::cluster::{CA, Network, Process};
use crate::observer::Observer;
use crate::world::{Component, node_name};

const GIB: u64 = 1 << 30;

/// How often a kubelet renews its Lease and looks for changes of its node that nothing announces. It is twice the default,
/// since heartbeats are the largest cost of a quiet minute, and two still fit into the node controller's grace period.
const HEARTBEAT: Duration = Duration::from_secs(20);

/// Simulated containers write no logs.
const LOG_ROTATION: Duration = Duration::from_secs(600);

pub(super) struct Node {
    number: u8,
    cpus: u8,
    config: Config,
    network: Network,
    pub(super) runtime: Arc<Mutex<Runtime>>,
    kubelet: Mutex<Option<Life>>,
}

/// A running kubelet, which is killed when this is dropped.
struct Life {
    process: Process,
    killed: CancellationToken,
}

impl Drop for Life {
    fn drop(&mut self) {
        self.process.kill();
        self.killed.cancel();
    }
}

fn config(number: u8, root: &Path) -> anyhow::Result<Config> {
    let name = node_name(number);
    let directory = root.join(&name);
    let tls = Tls { serving: ServingCertificate::awaited(), clients: Arc::new(ClientTrust::new(CA)?) };
    let mut config = Config::new(&name, IpAddr::from([192, 168, number, 1]), directory.clone(), tls);
    config.run_dir = directory.join("run");
    // The Node publishes this path, so it must be the same in every run. It cannot be created.
    config.local_volume_dir = "/dev/null/local-volumes".into();
    config.resolv_conf = PathBuf::new();
    config.cluster_dns = vec![IpAddr::from([10, 43, 0, 10])];
    config.node_labels.insert(ZONE_LABEL.to_owned(), format!("z{}", number % 2));
    // All of the capacity is allocatable.
    config.eviction.thresholds.clear();
    config.lease_renew = HEARTBEAT;
    config.node_status_update = HEARTBEAT;
    config.container_log_monitor_interval = LOG_ROTATION;
    Ok(config)
}

impl Node {
    /// A node whose kubelet is down. Its files are below `root`.
    pub(super) fn new(
        number: u8,
        cpus: u8,
        root: &Path,
        network: Network,
        observer: Observer,
    ) -> anyhow::Result<Self> {
        let runtime = Arc::new(Mutex::new(Runtime::new(number, observer)));
        Ok(Self { number, cpus, config: config(number, root)?, network, runtime, kubelet: Mutex::default() })
    }

    pub(super) fn start_kubelet(&self) {
        self.kubelet.lock().get_or_insert_with(|| self.launch());
    }

    pub(super) fn kill_kubelet(&self) {
        *self.kubelet.lock() = None;
    }

    fn launch(&self) -> Life {
        let (process, killed) =
            (self.network.process(Component::Kubelet(self.number)), CancellationToken::new());
        let machine = Machine {
            cpus: self.cpus.into(),
            memory_bytes: u64::from(self.cpus) * GIB,
            storage_bytes: 100 * GIB,
            boot_id: format!("boot-{}", self.runtime.lock().reboots),
            csi_drivers: vec![DRIVER.to_owned()],
        };
        let user = UserInfo::authenticated(format!("{NODE_PREFIX}{}", self.config.node_name), &[GROUP_NODES]);
        let connection = Arc::new(Connection::new(self.runtime.clone(), killed.clone()));
        let dependencies = Dependencies {
            client: process.client(user),
            runtime: connection.clone(),
            images: connection.clone(),
            streaming: None,
            clock: Arc::new(SystemClock),
            on_pod_cidr: Arc::new(move |ranges| connection.set_pod_cidrs(&ranges)),
            validate_pod: |_| Default::default(),
        };
        let kubelet = isopod_kubelet::run_on(machine, self.config.clone(), dependencies, killed.clone());
        let kubelet = killed.clone().run_until_cancelled_owned(kubelet);
        tokio::spawn(async move { kubelet.await.transpose().expect("failed to start a kubelet") });
        Life { process, killed }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_kubelet_accepts_its_configuration() {
        config(3, Path::new("/unused")).unwrap().validate().unwrap();
    }
}
