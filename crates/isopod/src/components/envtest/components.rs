//! `kube-apiserver --envtest`: the API server of a test, and the components that run in its process.
//!
//! envtest starts only etcd and the API server, and holds the only key that signs client certificates, so controllers,
//! scheduler and simulated nodes use in-process clients.

use crate::components::controller_manager::token_signer::Signer;
use crate::identities::{component, controller_clients};
use anyhow::{Context, Result};
use ipnet::IpNet;
use isopod_api::identity::{GROUP_MASTERS, UserInfo};
use isopod_api::release::{Gate, Release};
use isopod_api::view::core::Node;
use isopod_apiserver::authn::ServiceAccountTokens;
use isopod_apiserver::{ApiServer, Controllers};
use isopod_client::Informers;
use isopod_client::{Api, Client};
use isopod_local_cluster::fake_nodes::{COUNT_MAX, IpFamily};
use kube::api::ListParams;
use std::sync::Arc;
use std::time::Duration;
use tokio::task::JoinSet;
use tokio_util::sync::CancellationToken;

/// Admission plugins that only isopod enables by default. Tests are written against upstream's defaults.
const EXTRA_PLUGINS: [&str; 3] = ["DenyServiceExternalIPs", "EventRateLimit", "NodeRestriction"];

/// Removes the taint that admission puts on every new node.
const NODE_LIFECYCLE: &str = "node-lifecycle-controller";

/// How long the start waits for the simulated nodes, well within envtest's 20 s, and how often it looks.
const NODES_WAIT_MAX: Duration = Duration::from_secs(5);
const NODES_POLL: Duration = Duration::from_millis(5);

/// What runs beside the API server.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(in crate::components) struct Components {
    /// As for the controller manager's `--controllers`; empty for none.
    controllers: Vec<String>,
    scheduler: bool,
    /// The number of simulated nodes to create; `None` simulates none, not even those that a test creates.
    nodes: Option<u32>,
}

impl Components {
    /// Parses the flag's value.
    pub(in crate::components) fn parse(text: &str) -> Result<Self> {
        let mut components = Self::default();
        let word = match isopod_api::boolean::parse_bool(text) {
            Some(true) => "all",
            Some(false) => "",
            None => text,
        };
        for item in word.split(',').map(str::trim).filter(|item| !item.is_empty()) {
            components.add(item)?;
        }
        if components.nodes.is_some() {
            // The first entry that names a controller decides, so this overrides nothing.
            components.controllers.push(NODE_LIFECYCLE.to_owned());
        }
        Ok(components)
    }

    fn add(&mut self, item: &str) -> Result<()> {
        match (item, item.strip_prefix("nodes=")) {
            ("all", _) => ["controllers", "scheduler", "nodes"].iter().try_for_each(|item| self.add(item))?,
            ("controllers", _) => self.controllers.push("*".to_owned()),
            ("scheduler", _) => self.scheduler = true,
            ("nodes", _) => self.nodes = self.nodes.or(Some(1)),
            (_, Some(count)) => {
                let parsed = count.parse().ok().filter(|count| *count <= COUNT_MAX);
                self.nodes =
                    Some(parsed.with_context(|| format!("{count:?} is not a number from 0 to {COUNT_MAX}"))?);
            }
            (controller, None) => {
                self.controllers.push(controller.to_owned());
                isopod_controller_manager::check_controllers(&self.controllers).ok().with_context(|| {
                    format!(
                        "{item:?} is not all, controllers, scheduler, nodes, nodes=N or a controller's name"
                    )
                })?;
            }
        }
        Ok(())
    }

    /// Adapts the API server's configuration, after its flags have been applied.
    pub(in crate::components) fn configure(&self, config: &mut isopod_apiserver::Config) {
        let admission = &mut config.admission;
        let unwanted = EXTRA_PLUGINS.map(str::to_owned).into_iter();
        admission.disabled.extend(unwanted.filter(|plugin| !admission.enabled.contains(plugin)));
        if self.scheduler && !self.controllers.is_empty() {
            config.controllers = Controllers::Here;
        }
    }

    /// Starts the components on an API server that is ready, and returns when pods can be scheduled on the simulated
    /// nodes. `tokens` signs those of service account token Secrets.
    pub(in crate::components) async fn start(
        &self,
        api: &Arc<ApiServer>,
        api_config: &isopod_apiserver::Config,
        tokens: Option<ServiceAccountTokens>,
        shutdown: &CancellationToken,
    ) -> JoinSet<Result<()>> {
        let mut tasks = JoinSet::new();
        if *self == Self::default() {
            return tasks;
        }
        let informers =
            Informers::new(api.in_process(component("system:kube-controller-manager")), shutdown.clone());
        if !self.controllers.is_empty() {
            let config = isopod_controller_manager::Config {
                controllers: self.controllers.clone(),
                standalone: true,
                local_volumes: self.nodes.is_some(),
                token_signer: tokens.map(|tokens| {
                    Arc::new(Signer::new(tokens)) as Arc<dyn isopod_controller_manager::TokenSigner>
                }),
                ..isopod_controller_manager::Config::default()
            };
            let clients = controller_clients(api.clone());
            let running =
                isopod_controller_manager::run(config, clients, informers.clone(), shutdown.clone());
            tasks.spawn(async { running.await.context("kube-controller-manager") });
        }
        if self.scheduler {
            let gang_scheduling = Gate::GangScheduling.is_on();
            let config =
                isopod_scheduler::Config { leader_elect: None, gang_scheduling, ..Default::default() };
            let client = api.in_process(component("system:kube-scheduler"));
            let running = isopod_scheduler::run(config, client, informers.clone(), shutdown.clone());
            tasks.spawn(async { running.await.context("kube-scheduler") });
        }
        if let Some(count) = self.nodes {
            let admin = api.in_process(UserInfo::authenticated("isopod:fake-nodes", &[GROUP_MASTERS]));
            let family = |cidr: &IpNet| if cidr.addr().is_ipv4() { IpFamily::V4 } else { IpFamily::V6 };
            let config = isopod_local_cluster::fake_nodes::Config {
                ip_families: api_config.service_cidrs.iter().map(family).collect(),
                ..isopod_local_cluster::fake_nodes::Config::new(count, Release::current().git_version())
            };
            let running =
                isopod_local_cluster::fake_nodes::run(config, admin.clone(), informers, shutdown.clone());
            tasks.spawn(async {
                running.await;
                Ok(())
            });
            if tokio::time::timeout(NODES_WAIT_MAX, untainted_nodes(admin, count)).await.is_err() {
                tracing::warn!(count, "serving before all simulated nodes are ready");
            }
        }
        tasks
    }
}

/// Waits until there are `count` nodes without a taint.
async fn untainted_nodes(client: Client, count: u32) {
    let is_untainted = |node: &&Node| node.spec().taints().is_empty();
    let nodes = Api::<Node>::all(client);
    loop {
        let listed = nodes.list(&ListParams::default()).await;
        if listed.is_ok_and(|list| list.items.iter().filter(is_untainted).count() >= count as usize) {
            return;
        }
        tokio::time::sleep(NODES_POLL).await;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn component_lists_are_parsed_and_validated() {
        for (text, want) in [
            ("", " false None"),
            ("0", " false None"),
            ("all", "*,node-lifecycle-controller true Some(1)"),
            ("true", "*,node-lifecycle-controller true Some(1)"),
            ("nodes=3, all,-job", "*,-job,node-lifecycle-controller true Some(3)"),
            ("garbagecollector,namespace", "garbagecollector,namespace false None"),
            ("scheduler,nodes=0", "node-lifecycle-controller true Some(0)"),
            ("nodes=many", "\"many\" is not a number from 0 to 5000"),
            ("nodes=5001", "\"5001\" is not a number from 0 to 5000"),
            ("all,gc", "\"gc\" is not all, controllers, scheduler, nodes, nodes=N or a controller's name"),
        ] {
            let shown = match Components::parse(text) {
                Ok(parsed) => {
                    format!("{} {} {:?}", parsed.controllers.join(","), parsed.scheduler, parsed.nodes)
                }
                Err(error) => error.to_string(),
            };
            assert_eq!(shown, want, "{text}");
        }
    }

    #[test]
    fn only_upstreams_admission_plugins_are_on_by_default() -> Result<()> {
        let mut config = isopod_apiserver::Config::new([127, 0, 0, 1].into(), 6443, "10.0.0.0/24".parse()?);
        config.admission.enabled = vec!["NodeRestriction".to_owned()];
        Components::default().configure(&mut config);
        config.admission.validate()?;
        assert_eq!(EXTRA_PLUGINS.map(|plugin| config.admission.is_enabled(plugin)), [false, false, true]);
        Ok(())
    }
}
