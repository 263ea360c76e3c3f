//! This machine's server or agent, seen through its data directory, and whether it is healthy.
//!
//! Only files and requests that every release has are used, so that any binary can be judged.

use anyhow::{Context, Result, bail, ensure};
use isopod_api::kind::ApiObject;
use isopod_api::release::Release;
use isopod_api::view::core::{Node, Pod};
use isopod_cli::wait::{CHECK_TIME_MAX, POLL_INTERVAL, in_time, poll};
use isopod_client::Servers;
use isopod_client::{Api, Client};
use isopod_installation::admin;
use isopod_installation::process::Process;
use isopod_installation::role::Role;
use isopod_membership::Joined;
use isopod_rules::node::condition;
use isopod_rules::pod::{is_ready as is_pod_ready, is_terminal};
use jiff::Timestamp;
use kube::api::ListParams;
use serde::{Deserialize, Serialize};
use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::time::Duration;
use tokio::time::Instant;

/// A name that only API servers get a certificate for. Kubelets' certificates have the same CA.
const API_SERVER_NAME: &str = "kubernetes.default.svc";

/// The time limits of one node's upgrade.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub(super) struct Limits {
    /// Until the node is healthy.
    pub(super) timeout: Duration,
    /// For which it must stay healthy.
    pub(super) min_ready: Duration,
}

impl Limits {
    /// For a wait that does not judge a new binary, and that a short `--timeout` must not cut short.
    pub(super) fn patience(self) -> Duration {
        self.timeout.max(Duration::from_secs(30))
    }

    /// For a node's first report, after which it counts as one that takes no orders. The node reads and hashes its whole
    /// binary for that report, which is slow on a busy CPU or an SD card.
    pub(super) fn report_time_max(self) -> Duration {
        self.timeout.max(Duration::from_secs(120))
    }

    /// For a whole switch: two stops, the trial, and the start after it.
    pub(super) fn switch_time_max(self) -> Duration {
        self.timeout + self.min_ready + self.patience() + Duration::from_secs(60)
    }
}

pub(super) fn read_text(path: &Path) -> Result<String> {
    std::fs::read_to_string(path).with_context(|| format!("failed to read {}", path.display()))
}

/// The server or agent of a data directory.
#[derive(Debug, Clone)]
pub(super) struct LocalNode {
    pub(super) name: String,
    pub(super) data_dir: PathBuf,
    /// `None` on a server.
    joined: Option<Box<Joined>>,
}

impl LocalNode {
    pub(super) fn open(data_dir: &Path) -> Result<Self> {
        let (name, joined) = match Role::of(data_dir)? {
            Role::Agent(joined) => (joined.node.clone(), Some(joined)),
            _ => (server_name(&data_dir.join("pki/kubelet-client.crt"))?, None),
        };
        Ok(Self { name, data_dir: data_dir.to_owned(), joined })
    }

    pub(super) fn is_server(&self) -> bool {
        self.joined.is_none()
    }

    /// The bundle of serving CAs that the node trusts.
    pub(super) fn serving_ca(&self) -> Result<String> {
        match &self.joined {
            Some(joined) => Ok(joined.settings.serving_ca.clone()),
            None => read_text(&self.data_dir.join("pki/serving-ca.crt")),
        }
    }

    /// The cluster's Kubernetes release.
    pub(super) async fn release(&self) -> Result<Release> {
        if let Some(joined) = &self.joined {
            return Ok(joined.settings.release());
        }
        let version = self.client().await?.apiserver_version().await?.git_version;
        Release::of_version(&version).with_context(|| format!("{version:?} is not a Kubernetes version"))
    }

    /// A client for another server's API, as this server's administrator.
    pub(super) fn admin_client_of(&self, address: SocketAddr) -> Result<Client> {
        let read = |name: &str| read_text(&self.data_dir.join(name));
        self.client_with(&format!("https://{address}"), &read("pki/admin.crt")?, &read("pki/admin.key")?)
    }

    /// A client with the node's identity for the API server at `url`.
    pub(super) fn client_of(&self, url: &str) -> Result<Client> {
        let read = |name: &str| read_text(&self.data_dir.join(name));
        let (certificate, key) = match &self.joined {
            Some(_) => {
                let pem = read(&format!("kubelet/{}", isopod_client::node_certificate::CLIENT_FILE))?;
                (pem.clone(), pem)
            }
            None => (read("pki/kubelet-client.crt")?, read("pki/kubelet-client.key")?),
        };
        self.client_with(url, &certificate, &key)
    }

    fn client_with(&self, url: &str, certificate: &str, key: &str) -> Result<Client> {
        let ca = self.serving_ca()?;
        let mut config = kube::Config::new(url.parse().with_context(|| format!("{url:?} is not a URL"))?);
        config.root_cert = Some(isopod_pki::tls::certificates(&ca)?.iter().map(|der| der.to_vec()).collect());
        config.tls_server_name = Some(API_SERVER_NAME.to_owned());
        isopod_client::Component::Command.identify(&mut config);
        let server = Servers::new(config)?;
        server.set_certificate(certificate, key)?;
        Ok(server.client())
    }

    /// A server's own API as the administrator, or for an agent that of a random server.
    pub(super) async fn client(&self) -> Result<Client> {
        match &self.joined {
            Some(joined) => self.client_of(&joined.config()?.cluster_url.to_string()),
            None => Ok(isopod_client::from_kubeconfig(&admin::kubeconfig(&self.data_dir)).await?),
        }
    }

    async fn pods(&self, client: Client) -> Result<Vec<Pod>> {
        let own = ListParams::default().fields(&format!("spec.nodeName={}", self.name));
        Ok(Api::<Pod>::all(client).list(&own).await.context("failed to list pods")?.items)
    }

    /// The UIDs of the node's pods that are Ready.
    pub(super) async fn ready_pods(&self) -> Result<Vec<String>> {
        let pods = poll(CHECK_TIME_MAX, || async { self.pods(self.client().await?).await }).await?;
        Ok(pods.into_iter().filter(is_pod_ready).map(|pod| pod.uid().to_owned()).collect())
    }

    /// One check. `client` keeps a connection that has worked.
    async fn check(&self, client: &mut Option<Client>, since: Timestamp, pods: &[String]) -> Result<()> {
        ensure!(Process::of(&self.data_dir).is_some(), "the process has not started");
        let api = match client.take() {
            Some(api) => api,
            None => self.client().await?,
        };
        if self.is_server() {
            let ready = admin::text_of(&api, "/readyz").await.context("the API server is not responding")?;
            let failed: Vec<&str> = ready.lines().filter(|line| !line.starts_with("[+]")).collect();
            ensure!(ready.trim() == "ok", "the API server is not ready: {}", failed.join(", "));
        }
        match Api::<Node>::all(api.clone()).get_opt(&self.name).await.context("failed to get the Node")? {
            Some(node) => check_node(&node, since)?,
            // With --disable-agent.
            None if self.is_server() => {}
            None => bail!("the Node does not exist"),
        }
        if !pods.is_empty() {
            check_pods(&self.pods(api.clone()).await?, pods)?;
        }
        *client = Some(api);
        Ok(())
    }

    /// Waits until a process that started at `since` has been healthy without interruption for `limits.min_ready`.
    pub(super) async fn wait_stable(&self, since: Timestamp, pods: &[String], limits: Limits) -> Result<()> {
        let (end, mut client, mut healthy) = (Instant::now() + limits.timeout, None, None);
        loop {
            match in_time(self.check(&mut client, since, pods)).await {
                Ok(()) if healthy.get_or_insert_with(Instant::now).elapsed() >= limits.min_ready => {
                    return Ok(());
                }
                Ok(()) => {}
                Err(error) if Instant::now() >= end => {
                    let timeout = isopod_api::duration::format(limits.timeout);
                    return Err(error.context(format!("not healthy within {timeout}")));
                }
                Err(_) => healthy = None,
            }
            tokio::time::sleep(POLL_INTERVAL).await;
        }
    }

    /// Waits until a process that started at `since` passes one check.
    pub(super) async fn wait_started(&self, since: Timestamp, limits: Limits) -> Result<()> {
        self.wait_stable(since, &[], Limits { timeout: limits.patience(), min_ready: Duration::ZERO }).await
    }

    /// Waits until the running process passes one check.
    pub(super) async fn wait_healthy(&self, limits: Limits) -> Result<()> {
        self.wait_started(Timestamp::UNIX_EPOCH, limits).await
    }
}

/// A server's node name, from the client certificate of its kubelet.
fn server_name(path: &Path) -> Result<String> {
    let chain = isopod_pki::tls::certificates(&read_text(path)?)?;
    let parsed = chain.first().and_then(|der| x509_parser::parse_x509_certificate(der).ok());
    let name = parsed.as_ref().and_then(|(_, certificate)| {
        certificate.subject().iter_common_name().next()?.as_str().ok()?.strip_prefix("system:node:")
    });
    name.map(str::to_owned).with_context(|| format!("{} is not a node's certificate", path.display()))
}

/// The Ready condition outlives a short stop, so it must have been written since. A kubelet writes it when it starts.
fn check_node(node: &Node, since: Timestamp) -> Result<()> {
    let ready = condition(node, "Ready").context("the Node has no status")?;
    let is_recent = ready.last_heartbeat_time().get().is_some_and(|at| at.as_second() >= since.as_second());
    ensure!(is_recent, "the kubelet has not reported the Node's status");
    ensure!(ready.status() == "True", "the Node is not Ready: {}", ready.message());
    Ok(())
}

/// Pods that were Ready must still be, unless they have finished or are being deleted.
fn check_pods(pods: &[Pod], were_ready: &[String]) -> Result<()> {
    for pod in pods {
        let is_ending = pod.metadata().is_deleting() || is_terminal(pod);
        if !is_ending && !is_pod_ready(pod) && were_ready.iter().any(|uid| uid == pod.uid()) {
            bail!("pod {}/{} is no longer Ready", pod.namespace(), pod.name());
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;
    use isopod_api::json;
    use isopod_api::view::View;

    #[test]
    fn a_ready_condition_of_the_previous_process_does_not_count() {
        let check = |status: &str, since: &str| {
            let ready =
                json!({"type": "Ready", "status": status, "lastHeartbeatTime": "2026-01-01T00:00:10Z"});
            let node = Node::from_json(json!({"metadata": {}, "status": {"conditions": [ready]}}));
            check_node(&node, since.parse().expect("a time")).is_ok()
        };
        assert!(check("True", "2026-01-01T00:00:10.9Z"));
        assert!(!check("True", "2026-01-01T00:00:11Z"));
        assert!(!check("False", "2026-01-01T00:00:00Z"));
    }

    #[test]
    fn only_pods_that_were_ready_and_should_run_count() {
        for (uid, phase, ready, healthy) in [
            ("old", "Running", "True", true),
            ("old", "Running", "False", false),
            ("old", "Succeeded", "False", true),
            ("new", "Pending", "False", true),
        ] {
            let status = json!({"phase": phase, "conditions": [{"type": "Ready", "status": ready}]});
            let pod = Pod::from_json(json!({"metadata": {"uid": uid}, "status": status}));
            assert_eq!(check_pods(&[pod], &["old".to_owned()]).is_ok(), healthy, "{uid} {phase} {ready}");
        }
    }
}
