//! The runtime's state, shared by all calls.

use futures::future::BoxFuture;
use std::collections::{HashMap, HashSet};
use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::{AtomicU32, Ordering};

use isopod_cri::PodNetwork;
use isopod_cri::v1::{ContainerConfig, ContainerEventResponse, PodSandboxConfig};
use isopod_streaming::StreamingServer;
use parking_lot::{Mutex, RwLock};
use tokio::sync::{broadcast, watch};
use tokio_util::sync::CancellationToken;

use crate::client::ShimClient;
use crate::clock::now;
use crate::filter_cache::FilterCache;
use crate::handlers::Handlers;
use crate::images::{ImageStore, NodeImages, Registries, SharedStores};
use crate::index::{Index, Key};
use crate::launcher::Launcher;
use crate::names::PendingNames;
use crate::record::{ContainerRecord, SandboxRecord, bundles, is_new, make_bundles, save, save_new};
use crate::selinux;
use crate::snapshotter::Snapshotter;
use crate::spec::Node;
use crate::starting::StartingSandboxes;
use crate::streams::Processes;
use crate::usage::CpuSample;
use isopod_shim::cgroup::Cgroups;
use isopod_shim::error::{Context, Error};

/// How many events a subscriber may lag. One that lags further must relist, as it does at startup.
const EVENTS_MAX: usize = 4096;

/// Runtime configuration.
#[derive(Clone)]
pub struct Config {
    /// Images, root filesystems and records.
    pub root: PathBuf,
    /// Stores to use for images instead of `root`.
    pub shared_images: Option<SharedStores>,
    /// How root filesystems are built.
    pub snapshotter: Snapshotter,
    /// Sockets, namespaces and mounts that do not survive a reboot, such as `/run/isopod`.
    pub state: PathBuf,
    /// Attaches pods to the network.
    pub network: Arc<dyn PodNetwork>,
    /// Pins network namespaces in the host's `/var/run/netns` instead of below `state`.
    pub host_netns_dir: bool,
    /// The program to execute as a shim.
    pub shim_exe: PathBuf,
    /// The arguments that run `shim_exe` as the shims' parent; their directory follows them.
    pub shim_args: Vec<String>,
    /// External OCI runtimes, for pods that select one with a RuntimeClass.
    pub handlers: Handlers,
    /// Registry endpoints and proxies.
    pub registries: Registries,
    /// The base URL of the streaming server. Only out-of-process clients use it: see [`Runtime::serve_streaming`].
    pub streaming_url: String,
}

impl std::fmt::Debug for Config {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Config")
            .field("root", &self.root)
            .field("state", &self.state)
            .field("shim_exe", &self.shim_exe)
            .field("handlers", &self.handlers)
            .finish_non_exhaustive()
    }
}

/// The built-in runtime. Clones share everything.
#[derive(Clone)]
pub struct Runtime {
    pub(crate) inner: Arc<Inner>,
}

impl std::fmt::Debug for Runtime {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Runtime").field("config", &self.inner.config).finish_non_exhaustive()
    }
}

#[derive(isopod_thread_safe::ThreadSafe)]
pub(crate) struct Inner {
    pub(crate) config: Config,
    pub(crate) images: NodeImages,
    pub(crate) cgroups: Cgroups,
    pub(crate) node: Node,
    pub(crate) filters: FilterCache,
    pub(crate) launcher: Launcher,
    pub(crate) sandboxes: RwLock<Index<Sandbox>>,
    pub(crate) containers: RwLock<Index<Container>>,
    pub(crate) starting: StartingSandboxes,
    pub(crate) sandbox_names: PendingNames,
    pub(crate) container_names: PendingNames,
    /// Boxed, since the channel allocates all its slots at the start.
    pub(crate) events: broadcast::Sender<Box<ContainerEventResponse>>,
    /// Why user namespaces are unsupported, determined on first use.
    pub(crate) no_user_namespaces: tokio::sync::OnceCell<Option<String>>,
    /// Number of the next pod's SELinux level.
    levels: AtomicU32,
    streaming: std::sync::OnceLock<StreamingServer>,
    /// Cancels the tasks that watch shims.
    pub(crate) closing: CancellationToken,
}

/// A sandbox.
pub(crate) struct Sandbox {
    pub(crate) id: String,
    pub(crate) config: PodSandboxConfig,
    /// Records and files of the sandbox.
    pub(crate) dir: PathBuf,
    /// The shim's directory.
    pub(crate) run_dir: PathBuf,
    pub(crate) record: Mutex<SandboxRecord>,
    pub(crate) shim: ShimClient,
    /// Serializes lifecycle operations on the sandbox.
    pub(crate) changing: tokio::sync::Mutex<()>,
    /// Locked for writing during a stop.
    pub(crate) stopping: tokio::sync::RwLock<()>,
    pub(crate) cpu: Mutex<Option<CpuSample>>,
}

/// A container.
pub(crate) struct Container {
    pub(crate) id: String,
    pub(crate) config: RwLock<ContainerConfig>,
    pub(crate) sandbox: Arc<Sandbox>,
    pub(crate) dir: PathBuf,
    /// The OCI bundle, on tmpfs.
    pub(crate) bundle: PathBuf,
    pub(crate) record: Mutex<ContainerRecord>,
    /// Becomes true when the container has exited.
    pub(crate) ended: watch::Sender<bool>,
    /// Serializes lifecycle operations on the container.
    pub(crate) changing: tokio::sync::Mutex<()>,
    pub(crate) cpu: Mutex<Option<CpuSample>>,
    pub(crate) disk: Mutex<Option<crate::usage::DiskSample>>,
    pub(crate) held_pipes: crate::held_pipes::HeldPipes,
}

impl Runtime {
    /// Opens the runtime and re-adopts running pods. Must be called on a tokio runtime.
    pub fn open(mut config: Config) -> BoxFuture<'static, Result<Self, Error>> {
        Box::pin(async move {
            for dir in ["sandboxes", "containers"] {
                let dir = config.root.join(dir);
                std::fs::create_dir_all(&dir).what(|| format!("create {}", dir.display()))?;
            }
            for dir in ["s", "netns"] {
                let dir = config.state.join(dir);
                std::fs::create_dir_all(&dir).what(|| format!("create {}", dir.display()))?;
            }
            for dir in [&config.root, &config.state] {
                let mode = std::os::unix::fs::PermissionsExt::from_mode(0o700);
                std::fs::set_permissions(dir, mode)
                    .what(|| format!("restrict permissions of {}", dir.display()))?;
            }
            if config.host_netns_dir
                && let Err(error) = crate::netns::prepare_host_dir()
            {
                tracing::warn!(%error, "failed to prepare the host's network namespace directory, using the run directory instead");
                config.host_netns_dir = false;
            }
            make_bundles(&config.state)?;
            let cgroups = Cgroups::of_runtime(&config.state)?;
            cgroups.vacate_delegated_root()?;
            for (controller, _) in cgroups.v1_dirs("/") {
                let dir = cgroup_mount_points(&config.state).join(controller);
                std::fs::create_dir_all(&dir).what(|| format!("create {}", dir.display()))?;
            }
            let node = Node::detect(&cgroups)?;
            let images = NodeImages::open(&config.root, config.shared_images.as_ref(), config.snapshotter)?;
            let inner = Arc::new(Inner {
                config,
                images,
                cgroups,
                node,
                filters: FilterCache::default(),
                launcher: Launcher::default(),
                sandboxes: RwLock::default(),
                containers: RwLock::default(),
                starting: StartingSandboxes::default(),
                sandbox_names: PendingNames::default(),
                container_names: PendingNames::default(),
                events: broadcast::channel(EVENTS_MAX).0,
                no_user_namespaces: tokio::sync::OnceCell::new(),
                levels: AtomicU32::new(uuid::Uuid::new_v4().as_fields().0),
                streaming: std::sync::OnceLock::new(),
                closing: CancellationToken::new(),
            });
            let backend = Arc::new(Processes(Arc::downgrade(&inner)));
            let _ = inner.streaming.set(StreamingServer::new(backend, &inner.config.streaming_url));
            inner.recover().await?;
            Ok(Self { inner })
        })
    }

    /// Detaches from everything: containers keep running, and their state changes are no longer recorded. Another
    /// runtime may then be opened on the same directories. Further calls on this one are at the caller's risk.
    pub fn close(&self) {
        self.inner.closing.cancel();
        self.inner.launcher.release();
    }

    /// The server to which a kubelet in this process hands over its clients' connections.
    pub fn streaming_server(&self) -> Option<StreamingServer> {
        self.inner.streaming.get().cloned()
    }

    /// Serves exec, attach and port-forward to out-of-process kubelets until `shutdown` completes. `listener` must be
    /// on loopback and match `streaming_url`.
    pub async fn serve_streaming(
        &self,
        listener: tokio::net::TcpListener,
        shutdown: impl Future<Output = ()>,
    ) -> Result<(), Error> {
        self.inner.streaming()?.serve(listener, shutdown).await;
        Ok(())
    }

    /// Serves CRI on a unix socket, for `crictl` and for kubelets outside of this process.
    pub async fn serve_socket(
        &self,
        path: &std::path::Path,
        shutdown: impl Future<Output = ()>,
    ) -> Result<(), isopod_cri::Error> {
        let runtime = Arc::new(self.clone());
        isopod_cri::grpc::serve(path, runtime.clone(), runtime, shutdown).await
    }

    /// The image store that receives pulls.
    pub fn images(&self) -> &ImageStore {
        &self.inner.images.main
    }
}

impl Inner {
    pub(crate) fn streaming(&self) -> Result<&StreamingServer, Error> {
        self.streaming.get().ok_or_else(|| Error::Precondition("the runtime is starting".to_owned()))
    }

    /// Finds a sandbox by ID or unambiguous ID prefix.
    pub(crate) fn sandbox(&self, id: &str) -> Result<Arc<Sandbox>, Error> {
        find(&self.sandboxes.read(), id).ok_or_else(|| Error::NotFound(format!("sandbox {id:?} not found")))
    }

    /// Finds a container by ID or unambiguous ID prefix.
    pub(crate) fn container(&self, id: &str) -> Result<Arc<Container>, Error> {
        find(&self.containers.read(), id)
            .ok_or_else(|| Error::NotFound(format!("container {id:?} not found")))
    }

    /// Containers of a sandbox.
    pub(crate) fn containers_of(&self, sandbox: &str) -> Vec<Arc<Container>> {
        self.containers.read().with(&Key::Sandbox(sandbox.to_owned())).to_vec()
    }

    /// An SELinux level that no other pod has; empty if labelling is off.
    pub(crate) fn free_level(&self) -> String {
        if !matches!(selinux::State::of_machine(), selinux::State::Labels(_)) {
            return String::new();
        }
        let taken: HashSet<String> =
            self.sandboxes.read().values().map(|sandbox| sandbox.record.lock().level.clone()).collect();
        loop {
            let level = selinux::level(self.levels.fetch_add(1, Ordering::Relaxed));
            if !taken.contains(&level) {
                return level;
            }
        }
    }

    pub(crate) fn bundle_path(&self, id: &str) -> PathBuf {
        bundles(&self.config.state).join(id)
    }

    pub(crate) fn netns_path(&self, id: &str) -> PathBuf {
        match self.config.host_netns_dir {
            true => crate::netns::host_path(id),
            false => self.config.state.join("netns").join(id),
        }
    }
}

fn find<T>(map: &HashMap<String, Arc<T>>, id: &str) -> Option<Arc<T>> {
    if let Some(exact) = map.get(id) {
        return Some(exact.clone());
    }
    if id.len() < 8 {
        return None;
    }
    let mut matches = map.iter().filter(|(known, _)| known.starts_with(id));
    match (matches.next(), matches.next()) {
        (Some((_, only)), None) => Some(only.clone()),
        _ => None,
    }
}

impl Sandbox {
    pub(crate) fn is_ready(&self) -> bool {
        self.record.lock().ready
    }

    /// Whether a stop is killing the containers, which the kubelet must then not restart in this sandbox.
    pub(crate) fn is_stopping(&self) -> bool {
        self.stopping.try_read().is_err()
    }

    /// Updates and saves the record.
    pub(crate) fn update(&self, change: impl FnOnce(&mut SandboxRecord)) -> Result<(), Error> {
        let mut record = self.record.lock();
        change(&mut record);
        save(&self.dir, &*record)
    }

    /// The same while the sandbox starts.
    pub(crate) fn update_new(&self, change: impl FnOnce(&mut SandboxRecord)) -> Result<(), Error> {
        let mut record = self.record.lock();
        change(&mut record);
        if is_new(record.created_at, now()) {
            save_new(&self.dir, &*record)
        } else {
            save(&self.dir, &*record)
        }
    }
}

impl Container {
    pub(crate) fn is_running(&self) -> bool {
        self.record.lock().is_running()
    }

    pub(crate) fn has_ended(&self) -> bool {
        self.record.lock().finished_at > 0
    }

    /// Updates and saves the record. A failure to save is only logged: the shim still has the state, and the container
    /// should keep running.
    pub(crate) fn update(&self, change: impl FnOnce(&mut ContainerRecord)) {
        let mut record = self.record.lock();
        change(&mut record);
        let saved =
            if record.is_new(now()) { save_new(&self.dir, &*record) } else { save(&self.dir, &*record) };
        if let Err(e) = saved {
            tracing::warn!(container = self.id, "failed to save container record: {e}");
        }
    }
}

/// The directory with the mount points for cgroup v1 controllers, for the containers of older shims.
pub(crate) fn cgroup_mount_points(state: &std::path::Path) -> PathBuf {
    state.join("cgroup")
}

/// A random ID of 64 hexadecimal digits, as in other runtimes.
pub(crate) fn new_id() -> String {
    format!("{}{}", uuid::Uuid::new_v4().simple(), uuid::Uuid::new_v4().simple())
}
