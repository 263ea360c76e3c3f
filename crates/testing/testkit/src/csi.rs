//! A mock CSI driver that stores volumes in directories, implements the whole node service, and supports fault
//! injection.
//!
//! It runs as a separate process and is controlled through files, so that a test can kill it and inspect the calls it
//! received: see [`Driver`].

use std::fs;
use std::io::Write as _;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::sync::Arc;

use isopod_plugin_api::csi::*;
use isopod_plugin_api::registration::CSI_PLUGIN;
use nix::mount::{MntFlags, MsFlags, mount, umount2};
use prost::Message;
use tonic::{Code, Status};

use crate::plugin::{PluginServer, UnaryHandler, registrar, serve_plugin};

/// The location and identity of a mock CSI driver.
#[derive(Debug, Clone)]
pub struct Driver {
    /// Its name.
    pub name: String,
    /// Its state directory. `calls` has one line per call. `fail/<Method>` sets the outcome of further calls: `hang`,
    /// `die` (after doing the work), or a gRPC code and message. `unable` lists the numbers of capabilities to remove,
    /// `able` those to add, `limit` is the node's volume limit, and `abnormal` what is wrong with all volumes.
    pub state: PathBuf,
    /// The kubelet's directory, as the driver sees it.
    pub kubelet: PathBuf,
}

/// What all node services can do but for taking over `fsGroup`.
const CAPABILITIES: [Capability; 4] = [
    Capability::StageUnstageVolume,
    Capability::GetVolumeStats,
    Capability::ExpandVolume,
    Capability::SingleNodeMultiWriter,
];

type RpcResult = Result<Vec<u8>, Status>;

impl Driver {
    /// The command that runs [`Driver::run`] in another process, whose program passes its arguments on.
    pub fn command(&self, program: &Path, first: &str) -> Command {
        let mut command = Command::new(program);
        command.arg(first).arg(&self.name).arg(&self.state).arg(&self.kubelet);
        command
    }

    /// Parses the arguments of [`Driver::command`].
    pub fn from_arguments(arguments: &[String]) -> Option<Self> {
        let [name, state, kubelet] = arguments else { return None };
        Some(Self { name: name.clone(), state: state.into(), kubelet: kubelet.into() })
    }

    /// Serves until the process ends.
    pub fn run(self) -> std::io::Result<()> {
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
        runtime.block_on(async {
            let _served = self.serve()?;
            std::future::pending().await
        })
    }

    /// Serves, and registers with the kubelet, until the servers are dropped.
    pub fn serve(&self) -> std::io::Result<[PluginServer; 2]> {
        let own = self.kubelet.join("plugins").join(&self.name);
        let registry = self.kubelet.join("plugins_registry");
        for directory in [&own, &registry, &self.state.join("fail"), &self.state.join("volumes")] {
            fs::create_dir_all(directory)?;
        }
        let (driver, endpoint) = (Arc::new(self.clone()), own.join("csi.sock"));
        let answer: UnaryHandler = Arc::new(move |call, message| {
            let driver = driver.clone();
            Box::pin(async move { driver.answer(&call, &message).await })
        });
        let service = serve_plugin(&endpoint, answer)?;
        let log = self.clone();
        let on_status = move |status| log.record_call("Registered", &format!("{status:?}"));
        let registrar = registrar(CSI_PLUGIN, &self.name, &endpoint.to_string_lossy(), &["1.0.0"], on_status);
        Ok([service, serve_plugin(&registry.join(format!("{}-reg.sock", self.name)), registrar)?])
    }

    /// Sets how calls of a method fail from now on; `None` makes them succeed.
    pub fn fail(&self, method: &str, how: Option<&str>) {
        let path = self.state.join("fail").join(method);
        let result = match how {
            Some(how) => fs::create_dir_all(self.state.join("fail")).and_then(|()| fs::write(path, how)),
            None => fs::remove_file(path),
        };
        result.expect("the driver's directory can be written");
    }

    /// The calls received, in order: one line each with method and request.
    pub fn calls(&self) -> Vec<String> {
        let text = fs::read_to_string(self.state.join("calls")).unwrap_or_default();
        text.lines().map(str::to_owned).collect()
    }

    fn record_call(&self, method: &str, request: &str) {
        let line = format!("{method} {}\n", request.replace('\n', " "));
        let file = fs::File::options().create(true).append(true).open(self.state.join("calls"));
        file.and_then(|mut file| file.write_all(line.as_bytes()))
            .expect("the driver's directory can be written");
    }

    async fn answer(&self, call: &str, message: &[u8]) -> RpcResult {
        let method = call.rsplit('/').next().unwrap_or_default();
        let how = fs::read_to_string(self.state.join("fail").join(method)).unwrap_or_default();
        if how != "die" && !how.is_empty() {
            self.record_call(method, &how);
            if how == "hang" {
                std::future::pending::<()>().await;
            }
            let (code, message) = how.split_once(' ').unwrap_or((&how, ""));
            return Err(Status::new(Code::from(code.parse().unwrap_or(2)), message));
        }
        let done = self.perform(call, method, message);
        if how == "die" {
            std::process::exit(1);
        }
        done
    }

    fn perform(&self, call: &str, method: &str, message: &[u8]) -> RpcResult {
        let empty = || Ok(Vec::new());
        match call {
            NODE_GET_INFO => {
                let segments = [("topology.example.com/zone".to_owned(), "z1".to_owned())].into();
                let limit = fs::read_to_string(self.state.join("limit")).unwrap_or_default();
                let answer = NodeGetInfoResponse {
                    node_id: "where-i-am".into(),
                    max_volumes_per_node: limit.parse().unwrap_or(7),
                    accessible_topology: Some(Topology { segments }),
                };
                Ok(answer.encode_to_vec())
            }
            NODE_GET_CAPABILITIES => {
                let unable = fs::read_to_string(self.state.join("unable")).unwrap_or_default();
                let more = fs::read_to_string(self.state.join("able")).unwrap_or_default();
                let more = more.split_whitespace().filter_map(|number| number.parse().ok());
                let able =
                    CAPABILITIES.iter().map(|c| *c as i32).filter(|c| !unable.contains(&c.to_string()));
                let able = able.chain(more);
                let capabilities = able.map(|r#type| NodeServiceCapability { rpc: Some(Rpc { r#type }) });
                Ok(NodeGetCapabilitiesResponse { capabilities: capabilities.collect() }.encode_to_vec())
            }
            NODE_STAGE_VOLUME => {
                let r: NodeStageVolumeRequest = self.read(method, message)?;
                if is_block(r.volume_capability.as_ref()) {
                    return empty();
                }
                let target = Path::new(&r.staging_target_path);
                match selinux_context(r.volume_capability.as_ref()) {
                    Some(option) => in_memory(target, option),
                    None => bind_mount(&self.volume(&r.volume_id)?, target, false),
                }
                .and_then(|()| empty())
            }
            NODE_PUBLISH_VOLUME => {
                let r: NodePublishVolumeRequest = self.read(method, message)?;
                let target = Path::new(&r.target_path);
                if is_block(r.volume_capability.as_ref()) {
                    return bind_mount(Path::new("/dev/null"), target, false).and_then(|()| empty());
                }
                let staged = Path::new(&r.staging_target_path);
                let source = if r.staging_target_path.is_empty() {
                    self.volume(&r.volume_id)?
                } else {
                    staged.to_owned()
                };
                bind_mount(&source, target, r.readonly).and_then(|()| empty())
            }
            NODE_UNPUBLISH_VOLUME => {
                let r: NodeUnpublishVolumeRequest = self.read(method, message)?;
                unmount(Path::new(&r.target_path)).and_then(|()| empty())
            }
            NODE_UNSTAGE_VOLUME => {
                let r: NodeUnstageVolumeRequest = self.read(method, message)?;
                unmount(Path::new(&r.staging_target_path)).and_then(|()| empty())
            }
            NODE_EXPAND_VOLUME => {
                let r: NodeExpandVolumeRequest = self.read(method, message)?;
                let capacity_bytes = r.capacity_range.unwrap_or_default().required_bytes;
                Ok(NodeExpandVolumeResponse { capacity_bytes }.encode_to_vec())
            }
            NODE_GET_VOLUME_STATS => {
                let _: NodeGetVolumeStatsRequest = self.read(method, message)?;
                let of = |unit: Unit, total| VolumeUsage {
                    available: total - 10,
                    total,
                    used: 10,
                    unit: unit as i32,
                };
                let usage = vec![of(Unit::Bytes, 1000), of(Unit::Inodes, 100)];
                let fault = fs::read_to_string(self.state.join("abnormal")).ok();
                let volume_condition = fault.map(|message| VolumeCondition { abnormal: true, message });
                Ok(NodeGetVolumeStatsResponse { usage, volume_condition }.encode_to_vec())
            }
            other => Err(Status::unimplemented(other)),
        }
    }

    fn read<M: Message + Default + std::fmt::Debug>(
        &self,
        method: &str,
        message: &[u8],
    ) -> Result<M, Status> {
        let request = M::decode(message).map_err(|e| Status::invalid_argument(e.to_string()))?;
        self.record_call(method, &format!("{request:?}"));
        Ok(request)
    }

    fn volume(&self, id: &str) -> Result<PathBuf, Status> {
        let path = self.state.join("volumes").join(id);
        fs::create_dir_all(&path).map_err(failed)?;
        Ok(path)
    }
}

fn failed(error: impl std::fmt::Display) -> Status {
    Status::internal(error.to_string())
}

fn is_block(capability: Option<&VolumeCapability>) -> bool {
    matches!(capability.and_then(|c| c.access_type.as_ref()), Some(AccessType::Block(_)))
}

/// The mount option that gives all files one label.
fn selinux_context(capability: Option<&VolumeCapability>) -> Option<&str> {
    let Some(AccessType::Mount(volume)) = capability?.access_type.as_ref() else { return None };
    volume.mount_flags.iter().map(String::as_str).find(|flag| flag.starts_with("context="))
}

/// A file system of its own, since bind mounts take no such options.
fn in_memory(target: &Path, option: &str) -> Result<(), Status> {
    fs::create_dir_all(target).map_err(failed)?;
    match is_mounted(target) {
        true => Ok(()),
        false => mount(Some("tmpfs"), target, Some("tmpfs"), MsFlags::empty(), Some(option)).map_err(failed),
    }
}

fn is_mounted(path: &Path) -> bool {
    let table = fs::read_to_string("/proc/self/mountinfo").unwrap_or_default();
    table.lines().any(|line| line.split(' ').nth(4).is_some_and(|at| Path::new(at) == path))
}

/// Makes `source` visible at `target`, once.
fn bind_mount(source: &Path, target: &Path, read_only: bool) -> Result<(), Status> {
    if is_mounted(target) {
        return Ok(());
    }
    let creation =
        if source.is_dir() { fs::create_dir_all(target) } else { fs::File::create(target).map(drop) };
    creation.map_err(failed)?;
    let none = None::<&str>;
    mount(Some(source), target, none, MsFlags::MS_BIND, none).map_err(failed)?;
    let flags = MsFlags::MS_BIND | MsFlags::MS_REMOUNT | MsFlags::MS_RDONLY;
    if read_only { mount(none, target, none, flags, none).map_err(failed) } else { Ok(()) }
}

/// Takes that back, also if it never was.
fn unmount(target: &Path) -> Result<(), Status> {
    if is_mounted(target) {
        umount2(target, MntFlags::empty()).map_err(failed)?;
    }
    let removed = if target.is_dir() { fs::remove_dir(target) } else { fs::remove_file(target) };
    match removed {
        Err(error) if error.kind() != std::io::ErrorKind::NotFound => Err(failed(error)),
        _ => Ok(()),
    }
}
