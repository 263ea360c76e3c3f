//! Client of a registered CSI driver: its endpoint, capabilities and calls.

use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use isopod_plugin_api::csi::{
    Capability, Empty, NODE_GET_CAPABILITIES, NODE_GET_INFO, NodeGetCapabilitiesResponse, NodeGetInfoResponse,
};
use isopod_plugin_api::{Code, Error, Socket};

use crate::config::WELL_KNOWN_DIR;
use crate::metrics;

/// The timeout of any CSI call, as upstream.
pub(super) const CALL: Duration = Duration::from_secs(120);

/// A driver that has registered.
#[derive(Clone, Debug)]
pub(crate) struct Driver {
    pub(super) name: String,
    /// Its socket path, as the driver reports it.
    pub(super) endpoint: PathBuf,
    /// Major, minor and patch of the highest CSI version that it supports.
    pub(super) version: [u64; 3],
    service: Service,
    /// The kubelet's root directory, and its path as the driver sees it.
    directories: (PathBuf, PathBuf),
}

/// Who answers a driver's calls.
#[derive(Clone, Debug)]
enum Service {
    Socket(Socket),
    /// Nobody: it has no capabilities, and every call succeeds.
    Inert {
        node_id: String,
    },
}

/// The capabilities of a driver's node service.
#[derive(Clone, Debug, Default)]
pub(super) struct Capabilities(Vec<i32>);

impl Capabilities {
    pub(super) fn has(&self, capability: Capability) -> bool {
        self.0.contains(&(capability as i32))
    }
}

impl Driver {
    /// A driver that reports its socket at `endpoint`, which is `socket` on the node. A containerized driver may see
    /// the kubelet's root directory at another path.
    pub(super) fn new(
        name: &str,
        version: [u64; 3],
        endpoint: &Path,
        socket: &Path,
        data_dir: &Path,
    ) -> Self {
        let within = socket.strip_prefix(data_dir).ok();
        let depth = within.map_or(0, |path| path.components().count());
        // The socket may be in a part of the well-known directory that is not mapped.
        let is_beside = within.is_none() && endpoint.starts_with(WELL_KNOWN_DIR);
        let other = if is_beside { Path::new(WELL_KNOWN_DIR) } else { data_dir };
        let theirs = endpoint.ancestors().nth(depth).filter(|_| depth > 0).unwrap_or(other);
        Self {
            name: name.to_owned(),
            endpoint: endpoint.to_owned(),
            version,
            service: Service::Socket(Socket::new(socket)),
            directories: (data_dir.to_owned(), theirs.to_owned()),
        }
    }

    /// A driver of a described machine, whose volumes need no work on the node.
    pub(super) fn inert(name: &str, node_id: &str) -> Self {
        Self {
            name: name.to_owned(),
            endpoint: PathBuf::new(),
            version: [1, 0, 0],
            service: Service::Inert { node_id: node_id.to_owned() },
            directories: Default::default(),
        }
    }

    /// A path in the kubelet's directory, as the driver sees it.
    pub(super) fn path(&self, path: &Path) -> String {
        let (ours, theirs) = &self.directories;
        let seen = path.strip_prefix(ours).map_or_else(|_| path.to_owned(), |rest| theirs.join(rest));
        seen.to_string_lossy().into_owned()
    }

    /// Makes a call.
    pub(super) async fn call<Q, A>(&self, method: &'static str, request: &Q) -> Result<A, Error>
    where
        Q: prost::Message,
        A: prost::Message + Default,
    {
        let Service::Socket(socket) = &self.service else { return Ok(A::default()) };
        let began = Instant::now();
        let answer = socket.call(method, request, CALL).await;
        let code = answer.as_ref().err().map_or(Code::Ok, |error: &Error| error.code);
        metrics::csi_call(&self.name, method, code, began.elapsed());
        if let Err(error) = &answer {
            tracing::debug!(driver = self.name, method, %error, "CSI driver call failed");
        }
        answer
    }

    /// Asks what the driver knows of the node.
    pub(super) async fn node_info(&self) -> Result<NodeGetInfoResponse, Error> {
        match &self.service {
            Service::Socket(_) => self.call(NODE_GET_INFO, &Empty {}).await,
            Service::Inert { node_id } => {
                Ok(NodeGetInfoResponse { node_id: node_id.clone(), ..Default::default() })
            }
        }
    }

    /// Queries the capabilities each time, because the driver may have been replaced.
    pub(super) async fn capabilities(&self) -> Result<Capabilities, Error> {
        let answer: NodeGetCapabilitiesResponse = self.call(NODE_GET_CAPABILITIES, &Empty {}).await?;
        let types = answer.capabilities.iter().filter_map(|capability| capability.rpc).map(|rpc| rpc.r#type);
        Ok(Capabilities(types.collect()))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn target_paths_are_translated_to_the_drivers_kubelet_directory() {
        let (data, target) = (Path::new("/srv/isopod/kubelet"), Path::new("/srv/isopod/kubelet/pods/u/v"));
        let driver = |endpoint: &str, socket: &str| {
            Driver::new("d", [1, 0, 0], Path::new(endpoint), Path::new(socket), data).path(target)
        };
        let own = "/srv/isopod/kubelet/plugins/d/csi.sock";
        assert_eq!(driver("/var/lib/kubelet/plugins/d/csi.sock", own), "/var/lib/kubelet/pods/u/v");
        let beside = "/var/lib/kubelet/csi-plugins/d/csi.sock";
        assert_eq!(driver(beside, beside), "/var/lib/kubelet/pods/u/v");
        assert_eq!(driver(own, own), "/srv/isopod/kubelet/pods/u/v");
        assert_eq!(driver("/run/d.sock", "/run/d.sock"), "/srv/isopod/kubelet/pods/u/v");
    }
}
