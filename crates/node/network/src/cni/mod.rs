//! Container Network Interface (CNI) plugins, as an alternative to the built-in pod network.
//!
//! As with containerd, the first file in the configuration directory, by name, defines the network. It may be added,
//! changed or removed while the node runs; without one the node is not ready.
//!
//! A pod's attachment, including its plugin list, is written to disk before the first plugin runs and kept until the
//! last has been torn down. So nothing leaks if the process crashes or the configuration changes in between.

mod capabilities;
mod list;
mod plugin;
mod removal;

use crate::requests::Request;
use crate::{Error, netns};
use async_trait::async_trait;
use isopod_cri::{PodNetwork, PodNetworkRequest};
use isopod_files::atomic::Options;
use list::{Command, List};
use parking_lot::Mutex;
use plugin::Attachment;
use removal::Removal;
use serde::{Deserialize, Serialize};
use serde_json::{Map, Value, json};
use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;
use std::path::{Path, PathBuf};
use std::sync::{Arc, Weak};
use std::time::Duration;
use tokio::time::Instant;

/// Name of the link inside the pod.
const POD_LINK: &str = "eth0";

/// How long a successful readiness check is cached. The kubelet asks every few seconds.
const READY_FOR: Duration = Duration::from_secs(30);

/// Where CNI plugins are found, and how they are configured.
#[derive(Debug, Clone)]
pub struct Config {
    /// Directory with the network configuration.
    pub configuration: PathBuf,
    /// Plugin directories, searched in order.
    pub plugins: Vec<PathBuf>,
    /// Directory for persistent state; created if missing.
    pub state_dir: PathBuf,
}

/// The on-disk record of an attached pod.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub struct PodAttachment {
    /// Sandbox.
    pub sandbox_id: String,
    /// Namespace of the pod.
    pub namespace: String,
    /// Name of the pod.
    pub name: String,
    /// UID of the pod.
    pub uid: String,
    netns: String,
    /// The plugin directories.
    plugins: Vec<PathBuf>,
    list: List,
    runtime: Map<String, Value>,
    /// The last plugin's result; absent while the plugins run.
    result: Option<Value>,
}

impl PodAttachment {
    fn new(request: &PodNetworkRequest, list: List, plugins: &[PathBuf]) -> Result<Self, Error> {
        let runtime = capabilities::arguments(request)?;
        Ok(Self {
            sandbox_id: request.sandbox_id.clone(),
            namespace: request.namespace.clone(),
            name: request.name.clone(),
            uid: request.uid.clone(),
            netns: request.netns_path.clone(),
            plugins: plugins.to_vec(),
            list,
            runtime,
            result: None,
        })
    }

    async fn run(
        &self,
        plugin: &Value,
        command: Command,
        before: Option<&Value>,
    ) -> Result<Option<Value>, Error> {
        let input = self.list.input(plugin, &self.runtime, before);
        let program = plugin["type"].as_str().unwrap_or_default();
        plugin::run(&self.plugins, program, command, &self.attachment(), &input).await
    }

    fn attachment(&self) -> Attachment<'_> {
        let Self { sandbox_id, namespace, name, uid, .. } = self;
        Attachment {
            sandbox: sandbox_id,
            netns: &self.netns,
            link: POD_LINK,
            arguments: format!(
                "IgnoreUnknown=1;K8S_POD_NAMESPACE={namespace};K8S_POD_NAME={name};\
                 K8S_POD_INFRA_CONTAINER_ID={sandbox_id};K8S_POD_UID={uid}"
            ),
        }
    }

    /// The pod's addresses, the primary one first.
    #[must_use]
    pub fn ips(&self) -> Vec<IpAddr> {
        self.result.as_ref().map(list::addresses).unwrap_or_default()
    }
}

/// A pod network provided by CNI plugins.
#[derive(Debug)]
pub struct Cni {
    config: Config,
    /// The plugin list that was last found ready, and when.
    ready: Mutex<Option<(List, Instant)>>,
    /// The sandboxes whose DEL is due, runs or has failed.
    removals: Mutex<BTreeMap<String, Removal>>,
    /// For the tasks that retry those.
    this: Weak<Self>,
}

impl Cni {
    /// Opens the network, adopting the state of a previous process.
    pub fn open(config: Config) -> Result<Arc<Self>, Error> {
        std::fs::create_dir_all(&config.state_dir)
            .map_err(Error::io("create directory", &config.state_dir))?;
        Ok(Arc::new_cyclic(|this| Self {
            config,
            ready: Mutex::default(),
            removals: Mutex::default(),
            this: this.clone(),
        }))
    }

    /// Loads the current configuration.
    fn list(&self) -> Result<List, Error> {
        let directory = &self.config.configuration;
        let entries = std::fs::read_dir(directory).into_iter().flatten().flatten().map(|entry| entry.path());
        let is_ours = |path: &PathBuf| {
            path.extension()
                .is_some_and(|kind| ["conflist", "conf", "json"].iter().any(|known| kind == *known))
        };
        let mut files: Vec<PathBuf> = entries.filter(is_ours).collect();
        files.sort();
        let file = files.first().ok_or_else(|| Error::NoCniConfig(directory.clone()))?;
        let bytes = isopod_files::trusted::read_entry(file).map_err(Error::io("read", file))?;
        List::parse(&bytes).map_err(|fault| Error::BadCniConfig(file.clone(), fault))
    }

    /// Runs a plugin command that concerns no pod.
    async fn run(&self, plugin: &Value, command: Command, input: &Value) -> Result<Option<Value>, Error> {
        let program = plugin["type"].as_str().unwrap_or_default();
        plugin::run(&self.config.plugins, program, command, &Attachment::default(), input).await
    }

    fn file(&self, sandbox: &str) -> PathBuf {
        self.config.state_dir.join(format!("{sandbox}.json"))
    }

    fn keep(&self, pod: &PodAttachment) -> Result<(), Error> {
        let path = self.file(&pod.sandbox_id);
        let bytes = isopod_files::checksummed::json::to_vec(pod).expect("plain data");
        // Must survive a power failure: an attachment that is not recorded is never released.
        isopod_files::atomic::write(&path, bytes, Options::DURABLE).map_err(Error::io("write", &path))
    }

    /// Every pod that is, or may be, on the network, and is not being removed from it.
    #[must_use]
    pub fn attached(&self) -> Vec<PodAttachment> {
        let mut pods = self.records();
        pods.retain(|pod| !self.removals.lock().contains_key(&pod.sandbox_id));
        pods
    }

    fn records(&self) -> Vec<PodAttachment> {
        let entries = std::fs::read_dir(&self.config.state_dir).into_iter().flatten().flatten();
        let files = entries
            .map(|entry| entry.path())
            .filter(|path| path.extension().is_some_and(|kind| kind == "json"));
        files.filter_map(|path| read(&path)).collect()
    }

    async fn add(&self, pod: &mut PodAttachment) -> Result<(), Error> {
        let handle = netns::netlink(&pod.netns).await?;
        Request::up("lo").send(&handle).await?;
        let mut before = None;
        for plugin in &pod.list.plugins {
            before = pod.run(plugin, Command::Add, before.as_ref()).await?.or(before);
        }
        pod.result = before;
        self.keep(pod)
    }

    /// Runs CNI CHECK on the sandboxes that are ready, and detaches all others in the background: their plugins may
    /// wait for a pod that has yet to start. Call once after startup, with the IDs of the ready sandboxes.
    pub async fn reconcile(&self, live: &BTreeSet<String>) {
        let log_failure = |what: &str, error: &Error| tracing::warn!(error = error.report(), "{what}");
        let (running, stopped): (Vec<_>, Vec<_>) =
            self.attached().into_iter().partition(|pod| live.contains(&pod.sandbox_id));
        for pod in running {
            for plugin in pod.list.plugins.iter().filter(|_| pod.list.has(Command::Check)) {
                if let Err(error) = pod.run(plugin, Command::Check, pod.result.as_ref()).await {
                    log_failure(&format!("CNI CHECK failed for pod {}/{}", pod.namespace, pod.name), &error);
                }
            }
        }
        // Plugins may hold resources of sandboxes that are not recorded here. GC must not run beside DEL.
        if let Some(list) = self.list().ok().filter(|list| list.has(Command::Gc)) {
            for plugin in &list.plugins {
                let input = list.collection(plugin, POD_LINK, live.iter());
                if let Err(error) = self.run(plugin, Command::Gc, &input).await {
                    log_failure("CNI GC failed", &error);
                }
            }
        }
        stopped.into_iter().for_each(|pod| self.remove_later(pod.sandbox_id));
    }

    /// The CNI versions that each configured plugin supports, by plugin name.
    pub async fn versions(&self) -> Result<Vec<(String, Value)>, Error> {
        let list = self.list()?;
        let mut out = Vec::new();
        for plugin in &list.plugins {
            let input = json!({"cniVersion": list.version});
            let answer = self.run(plugin, Command::Version, &input).await?;
            let name = plugin["type"].as_str().unwrap_or_default().to_owned();
            out.push((name, answer.unwrap_or_default()["supportedVersions"].clone()));
        }
        Ok(out)
    }

    /// Checks that the plugins are ready and support the configuration's CNI version.
    async fn ask(&self, list: &List) -> Result<(), Error> {
        for (program, versions) in self.versions().await? {
            if !versions
                .as_array()
                .is_some_and(|all| all.iter().any(|version| *version == list.version.as_str()))
            {
                let text = format!("it does not support CNI version {}, only {versions}", list.version);
                return Err(Error::Plugin { program, command: Command::Version.word(), text });
            }
        }
        for plugin in list.plugins.iter().filter(|_| list.has(Command::Status)) {
            let input = list.input(plugin, &Map::new(), None);
            self.run(plugin, Command::Status, &input).await?;
        }
        Ok(())
    }
}

/// Reads a pod's record. An unreadable one was truncated by a machine crash, which also ended its pod.
fn read(path: &Path) -> Option<PodAttachment> {
    let pod =
        std::fs::read(path).ok().and_then(|bytes| isopod_files::checksummed::json::from_slice(&bytes).ok());
    if pod.is_none() {
        tracing::warn!(file = %path.display(), "removing unreadable CNI attachment record");
        let _ = std::fs::remove_file(path);
    }
    pod
}

#[async_trait]
impl PodNetwork for Cni {
    async fn attach(&self, request: PodNetworkRequest) -> Result<Vec<IpAddr>, isopod_cri::Error> {
        if self.file(&request.sandbox_id).exists() {
            // Undo an interrupted attempt first.
            self.remove(&request.sandbox_id).await?;
        }
        let mut pod = PodAttachment::new(&request, self.list()?, &self.config.plugins)?;
        self.keep(&pod)?;
        if let Err(error) = self.add(&mut pod).await {
            if let Err(second) = self.remove(&pod.sandbox_id).await {
                tracing::warn!(sandbox = %request.sandbox_id, error = %second.report(), "failed to clean up after a failed network attach");
            }
            return Err(error.into());
        }
        Ok(pod.ips())
    }

    async fn detach(&self, request: PodNetworkRequest) -> Result<(), isopod_cri::Error> {
        let Err(error) = self.remove(&request.sandbox_id).await else { return Ok(()) };
        if self.remove_with_current(&request.sandbox_id).await { Ok(()) } else { Err(error.into()) }
    }

    async fn ready(&self) -> Result<(), isopod_cri::Error> {
        let list = self.list()?;
        let known = self.ready.lock().clone();
        if known.is_some_and(|(known, since)| known == list && since.elapsed() < READY_FOR) {
            return Ok(());
        }
        self.ask(&list).await?;
        *self.ready.lock() = Some((list, Instant::now()));
        Ok(())
    }
}

fn read_known(path: &Path) -> Option<PodAttachment> {
    if path.exists() { read(path) } else { None }
}
