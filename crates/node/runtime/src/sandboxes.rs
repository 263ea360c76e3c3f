//! Pod sandboxes: files, shim and network.

use std::path::{Path, PathBuf};
use std::sync::Arc;

use isopod_cri::v1::*;
use isopod_cri::{HostPort, PodNetworkRequest};
use nix::mount::{MsFlags, mount};
use parking_lot::Mutex;

use crate::client::{ShimClient, blocking};
use crate::clock::now;
use crate::images::Usage;
use crate::index::Key;
use crate::names;
use crate::record::{SandboxRecord, save, save_config};
use crate::runtime::{Inner, Sandbox, new_id};
use crate::selinux::{self, Labels, mount_option};
use crate::shim_process::stop_shim;
use crate::snapshot::unmount;
use crate::sysctls::{self, Sysctls};
use isopod_shim::error::{Context, Error};
use isopod_shim::protocol::Setup;
use isopod_shim::protocol::USERNS;
use isopod_shim::userns::{Mapping, Users};

/// Shared memory of a pod, as Docker and containerd size it.
const SHM_OPTIONS: &str = "mode=1777,size=65536k";

/// The namespace modes of a sandbox.
pub(crate) fn modes(config: &PodSandboxConfig) -> NamespaceOption {
    let security = config.linux.as_ref().and_then(|linux| linux.security_context.as_ref());
    security.and_then(|security| security.namespace_options.clone()).unwrap_or_default()
}

fn is_node(mode: i32) -> bool {
    mode == NamespaceMode::Node as i32
}

impl Inner {
    /// Creates and starts a sandbox.
    pub(crate) async fn run_sandbox(
        self: &Arc<Self>,
        config: PodSandboxConfig,
        handler: String,
    ) -> Result<String, Error> {
        let oci_runtime = self.config.handlers.program(&handler)?;
        let (Some(metadata), Some(name)) = (config.metadata.clone(), names::of_sandbox(&config)) else {
            return Err(Error::invalid("sandbox config has no metadata"));
        };
        let modes = modes(&config);
        let users = Mapping::of(&modes)?;
        if users.is_some() {
            if oci_runtime.is_some() {
                let message = "user namespaces are not supported here: they require the built-in OCI runtime";
                return Err(Error::Precondition(message.to_owned()));
            }
            self.check_user_namespace(&modes).await?;
        }
        let id = new_id();
        let _starting = self.starting.begin(&id).await;
        let _reservation = self.sandbox_names.reserve("sandbox", name, &id, |name| {
            self.sandboxes.read().with(&Key::Name(name.to_owned())).first().map(|other| other.id.clone())
        })?;
        let (dir, run_dir) =
            (self.config.root.join("sandboxes").join(&id), self.config.state.join("s").join(&id));
        let netns = (!is_node(modes.network)).then(|| self.netns_path(&id).display().to_string());
        let pod_sysctls = config.linux.as_ref().map(|linux| linux.sysctls.clone()).unwrap_or_default();
        let sysctls = Sysctls::new(&pod_sysctls, netns.is_some(), !is_node(modes.ipc))?;
        let setup = Setup {
            id: id.clone(),
            dir: run_dir.display().to_string(),
            netns: netns.clone(),
            new_ipc: !is_node(modes.ipc),
            hostname: netns.is_some().then(|| hostname(&config, &metadata)),
            shared_pid_namespace: modes.pid == NamespaceMode::Pod as i32,
            sysctls: sysctls.at_start,
            users,
            open_files: isopod_shim::open_files::inherited(),
        };
        let record = SandboxRecord {
            id: id.clone(),
            created_at: now(),
            ready: false,
            runtime_handler: handler,
            netns,
            ips: Vec::new(),
            shim_pid: 0,
            pause_pid: None,
            detached: true,
            level: self.free_level(),
            shim_prepares_rootfs: true,
            shim_completes_spec: true,
        };
        let sandbox = Arc::new(Sandbox {
            id: id.clone(),
            config,
            shim: ShimClient::new(&run_dir),
            dir,
            run_dir,
            record: Mutex::new(record),
            changing: tokio::sync::Mutex::default(),
            stopping: tokio::sync::RwLock::default(),
            cpu: Mutex::default(),
        });
        if let Err(e) = self.start_sandbox(&sandbox, &setup, sysctls.network).await {
            if let Err(cleanup) = self.tear_down(&sandbox).await {
                tracing::warn!(sandbox = id, "failed to clean up sandbox that did not start: {cleanup}");
                // As in containerd it stays, not ready, so that the kubelet stops it until that succeeds.
                sandbox.record.lock().ready = false;
                self.sandboxes.write().insert(id, sandbox);
            } else {
                let _ = crate::images::remove_tree(&sandbox.dir);
            }
            return Err(e);
        }
        self.sandboxes.write().insert(id.clone(), sandbox.clone());
        self.watch(sandbox.clone());
        self.publish(&sandbox, &id, ContainerEventType::ContainerCreatedEvent);
        self.publish(&sandbox, &id, ContainerEventType::ContainerStartedEvent);
        Ok(id)
    }

    /// Rejects a sandbox that would get less isolation than it requests.
    async fn check_user_namespace(self: &Arc<Self>, modes: &NamespaceOption) -> Result<(), Error> {
        if [modes.network, modes.ipc, modes.pid].into_iter().any(is_node) {
            return Err(Error::invalid("a pod with a user namespace cannot use host namespaces"));
        }
        match self.no_user_namespaces().await {
            Some(reason) => {
                Err(Error::Precondition(format!("user namespaces are not supported here: {reason}")))
            }
            None => Ok(()),
        }
    }

    /// Why user namespaces are unsupported, or `None` if they work. The result is cached.
    pub(crate) async fn no_user_namespaces(self: &Arc<Self>) -> Option<String> {
        let find_out = || async {
            let root = self.config.root.clone();
            let missing = blocking(move || Ok(isopod_shim::userns::missing(&root))).await;
            missing.unwrap_or_else(|e| Some(e.to_string()))
        };
        self.no_user_namespaces.get_or_init(find_out).await.clone()
    }

    async fn start_sandbox(
        &self,
        sandbox: &Sandbox,
        setup: &Setup,
        network_sysctls: Vec<(String, String)>,
    ) -> Result<(), Error> {
        for dir in [&sandbox.dir, &sandbox.run_dir] {
            std::fs::create_dir(dir).what(|| format!("create {}", dir.display()))?;
        }
        write_files(sandbox, setup.netns.is_some())?;
        if setup.new_ipc {
            let shm = sandbox.shm();
            std::fs::create_dir(&shm).what(|| format!("create {}", shm.display()))?;
            let flags = MsFlags::MS_NOSUID | MsFlags::MS_NODEV | MsFlags::MS_NOEXEC;
            let labels = sandbox.labels(None, false)?;
            let options = format!("{SHM_OPTIONS}{}", mount_option(labels.as_ref()));
            mount(Some("shm"), &shm, Some("tmpfs"), flags, Some(options.as_str()))
                .what(|| format!("mount {}", shm.display()))?;
        }
        save_config(&sandbox.dir, &sandbox.config)?;
        // Saved before the shim starts, so that the next server can clean up after a crash.
        save(&sandbox.dir, &*sandbox.record.lock())?;
        let ready = self.launcher.launch(&self.config, setup).await?;
        let mut ips = Vec::new();
        if let Some(netns) = &setup.netns {
            sandbox.update_new(|record| record.detached = false)?;
            let request = network_request(sandbox, netns);
            ips = self.config.network.attach(request).await.map_err(|e| {
                Error::Shim(format!("failed to set up the network of sandbox {}: {e}", sandbox.id))
            })?;
            if !network_sysctls.is_empty() {
                crate::netns::run_in(Some(netns.clone()), move || sysctls::set_network(&network_sysctls))
                    .await?;
            }
        }
        sandbox.update_new(|record| {
            record.ips = ips.iter().map(ToString::to_string).collect();
            record.shim_pid = ready.pid;
            record.pause_pid = ready.pause_pid;
            record.ready = true;
        })
    }

    /// Stops all processes in the sandbox and tears down its network. Idempotent.
    pub(crate) async fn stop_sandbox(self: &Arc<Self>, id: &str) -> Result<(), Error> {
        self.starting.wait(id).await;
        let sandbox = match self.sandbox(id) {
            Err(Error::NotFound(_)) => return Ok(()),
            other => other?,
        };
        let _changing = sandbox.changing.lock().await;
        let stopping = sandbox.stopping.write().await;
        let was_ready = sandbox.is_ready();
        let stops = self.containers_of(&sandbox.id).into_iter().map(|container| {
            let inner = self.clone();
            async move { inner.stop_container(&container, 0).await }
        });
        for outcome in futures::future::join_all(stops).await {
            outcome?;
        }
        self.tear_down(&sandbox).await?;
        drop(stopping);
        if was_ready {
            self.publish(&sandbox, &sandbox.id, ContainerEventType::ContainerStoppedEvent);
        }
        Ok(())
    }

    /// Removes a sandbox and its containers. Succeeds if it is gone.
    pub(crate) async fn remove_sandbox(self: &Arc<Self>, id: &str) -> Result<(), Error> {
        let sandbox = match self.sandbox(id) {
            Err(Error::NotFound(_)) => return Ok(()),
            other => other?,
        };
        self.stop_sandbox(&sandbox.id).await?;
        let _changing = sandbox.changing.lock().await;
        for container in self.containers_of(&sandbox.id) {
            self.remove_container(&container).await?;
        }
        let (dir, cgroups) = (sandbox.dir.clone(), self.cgroups.clone());
        let own_group = sandbox.own_cgroup();
        blocking(move || {
            if let Some(group) = own_group {
                cgroups.remove(&group)?;
            }
            crate::images::remove_tree(&dir)
        })
        .await?;
        self.sandboxes.write().remove(&sandbox.id);
        if self.sandboxes.read().is_empty() {
            self.launcher.release();
        }
        self.publish(&sandbox, &sandbox.id, ContainerEventType::ContainerDeletedEvent);
        Ok(())
    }

    /// Tears down the sandbox's network, shim, namespaces and mounts. Each step is idempotent.
    pub(crate) async fn tear_down(&self, sandbox: &Sandbox) -> Result<(), Error> {
        let (netns, detached) = {
            let record = sandbox.record.lock();
            (record.netns.clone(), record.detached)
        };
        if let Some(netns) = netns.as_ref().filter(|_| !detached) {
            let request = network_request(sandbox, netns);
            self.config.network.detach(request).await.map_err(|e| {
                Error::Shim(format!("failed to tear down the network of sandbox {}: {e}", sandbox.id))
            })?;
            sandbox.record.lock().detached = true;
        }
        stop_shim(&self.config.root, &sandbox.run_dir).await;
        if let Some(netns) = netns {
            crate::netns::unpin(Path::new(&netns))?;
        }
        unmount(&sandbox.shm())?;
        unmount(&sandbox.userns())?;
        let run_dir = sandbox.run_dir.clone();
        blocking(move || crate::images::remove_tree(&run_dir)).await?;
        // Must work on a full disk, which evicting this pod may free. With an old record, a restart repeats the steps.
        if sandbox.dir.exists()
            && let Err(e) = sandbox.update(|record| record.ready = false)
        {
            tracing::warn!(sandbox = sandbox.id, "failed to save sandbox record: {e}");
        }
        Ok(())
    }

    /// Disk usage apart from images: the records.
    pub(crate) fn containers_usage(&self) -> Usage {
        let containers: Vec<_> = self.containers.read().values().cloned().collect();
        containers.iter().fold(Usage::default(), |mut sum, container| {
            if let Some(sample) = &*container.disk.lock() {
                sum.bytes += sample.usage.bytes;
                sum.inodes += sample.usage.inodes;
            }
            sum
        })
    }
}

impl Sandbox {
    pub(crate) fn shm(&self) -> PathBuf {
        self.run_dir.join("shm")
    }

    pub(crate) fn userns(&self) -> PathBuf {
        self.run_dir.join(USERNS)
    }

    /// The host name that the pod's containers see: the node's, if they share its network.
    pub(crate) fn hostname(&self) -> Result<String, Error> {
        if !is_node(modes(&self.config).network) {
            return Ok(hostname(&self.config, &self.config.metadata.clone().unwrap_or_default()));
        }
        let name = nix::unistd::gethostname().what(|| "read the host name".to_owned())?;
        Ok(name.to_string_lossy().into_owned())
    }

    /// The pod's user namespace, if it has one.
    pub(crate) fn users(&self) -> Result<Option<Users>, Error> {
        let Some(mapping) = Mapping::of(&modes(&self.config))? else { return Ok(None) };
        let path = self.userns();
        let namespace = std::fs::File::open(&path).what(|| format!("open {}", path.display()))?;
        Ok(Some(Users { mapping, namespace }))
    }

    /// The SELinux labels for a container with these options, or for files shared by the pod; `None` if labelling is
    /// off.
    pub(crate) fn labels(
        &self,
        options: Option<&SeLinuxOption>,
        privileged: bool,
    ) -> Result<Option<Labels>, Error> {
        let selinux::State::Labels(policy) = selinux::State::of_machine() else { return Ok(None) };
        let security = self.config.linux.as_ref().and_then(|linux| linux.security_context.as_ref());
        let of_pod = security.and_then(|security| security.selinux_options.as_ref());
        let own_level = self.record.lock().level.clone();
        let level = of_pod.map(|options| options.level.clone()).filter(|level| !level.is_empty());
        policy.labels(options.or(of_pod), &level.unwrap_or(own_level), privileged).map(Some)
    }

    /// The parent cgroup of the sandbox's containers.
    pub(crate) fn cgroup_parent(&self) -> String {
        let parent = self.config.linux.as_ref().map_or("", |linux| linux.cgroup_parent.as_str());
        match parent.trim_matches('/') {
            "" => format!("/isopod/{}", self.id),
            parent => format!("/{parent}"),
        }
    }

    /// The parent cgroup if the caller specified none, in which case the runtime removes it.
    fn own_cgroup(&self) -> Option<String> {
        let group = self.cgroup_parent();
        (group == format!("/isopod/{}", self.id)).then_some(group)
    }
}

fn hostname(config: &PodSandboxConfig, metadata: &PodSandboxMetadata) -> String {
    // The kernel's limit; the kubelet shortens names itself.
    const HOSTNAME_BYTES_MAX: usize = 64;
    let name = if config.hostname.is_empty() { &metadata.name } else { &config.hostname };
    name.chars().take(HOSTNAME_BYTES_MAX).collect()
}

/// Files that containers get at paths under `/etc`, unless they mount something there themselves.
fn write_files(sandbox: &Sandbox, own_network: bool) -> Result<(), Error> {
    let labels = sandbox.labels(None, false)?;
    let write = |name: &str, content: &[u8]| {
        let path = sandbox.dir.join(name);
        std::fs::write(&path, content).what(|| format!("write {}", path.display()))?;
        let mode = std::os::unix::fs::PermissionsExt::from_mode(0o644);
        std::fs::set_permissions(&path, mode).what(|| format!("set the mode of {}", path.display()))?;
        labels.as_ref().map_or(Ok(()), |labels| selinux::relabel(&path, &labels.files))
    };
    let resolv = match &sandbox.config.dns_config {
        Some(dns) => render_resolv_conf(dns)?,
        None => std::fs::read_to_string("/etc/resolv.conf").unwrap_or_default(),
    };
    write("resolv.conf", resolv.as_bytes())?;
    write("hostname", format!("{}\n", sandbox.hostname()?).as_bytes())?;
    if own_network {
        write("hosts", b"127.0.0.1\tlocalhost\n::1\tlocalhost ip6-localhost ip6-loopback\n")?;
    } else {
        write("hosts", &std::fs::read("/etc/hosts").unwrap_or_default())?;
    }
    Ok(())
}

fn render_resolv_conf(dns: &DnsConfig) -> Result<String, Error> {
    let mut out = String::new();
    let lines = dns.servers.iter().map(|server| ("nameserver", server.clone()));
    let search = (!dns.searches.is_empty()).then(|| ("search", dns.searches.join(" ")));
    let options = (!dns.options.is_empty()).then(|| ("options", dns.options.join(" ")));
    for (keyword, value) in search.into_iter().chain(lines).chain(options) {
        if value.contains('\n') {
            return Err(Error::invalid("DNS configuration contains a line break"));
        }
        out.push_str(&format!("{keyword} {value}\n"));
    }
    Ok(out)
}

fn network_request(sandbox: &Sandbox, netns: &str) -> PodNetworkRequest {
    let metadata = sandbox.config.metadata.clone().unwrap_or_default();
    let port = |value: i32| u16::try_from(value).ok().filter(|port| *port > 0);
    let host_ports = sandbox
        .config
        .port_mappings
        .iter()
        .filter_map(|mapping| {
            Some(HostPort {
                protocol: Protocol::try_from(mapping.protocol).unwrap_or_default(),
                container_port: port(mapping.container_port)?,
                host_port: port(mapping.host_port)?,
                host_ip: isopod_api::ip::parse(&mapping.host_ip),
            })
        })
        .collect();
    PodNetworkRequest {
        netns_path: netns.to_owned(),
        namespace: metadata.namespace,
        name: metadata.name,
        uid: metadata.uid,
        sandbox_id: sandbox.id.clone(),
        host_ports,
        annotations: sandbox.config.annotations.clone(),
    }
}
