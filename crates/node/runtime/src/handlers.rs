//! RuntimeClass handlers: selects the OCI runtime of a pod, either the built-in one or one installed on the host.
//!
//! Only runtimes whose containers are processes on the host kernel are supported, because the shim enters their
//! namespaces for `exec`.

use std::path::PathBuf;

use isopod_cri::v1::{RuntimeHandler, RuntimeHandlerFeatures};

use crate::Error;

/// The usual handler names in containerd configurations, and their binaries.
const PROGRAMS: [(&str, &str); 5] = [
    ("crun", "crun"),
    ("nvidia", "nvidia-container-runtime"),
    ("nvidia-cdi", "nvidia-container-runtime.cdi"),
    ("nvidia-legacy", "nvidia-container-runtime.legacy"),
    ("youki", "youki"),
];
/// The handler names of the built-in runtime, which creates the same containers as runc.
const BUILT_IN: [&str; 2] = ["", "runc"];

/// The directories searched for OCI runtimes.
#[derive(Debug, Clone)]
pub struct Handlers(Vec<PathBuf>);

impl Default for Handlers {
    /// The install locations of distribution packages and of NVIDIA's operator.
    fn default() -> Self {
        let directories =
            ["/usr/local/nvidia/toolkit", "/usr/local/sbin", "/usr/local/bin", "/usr/sbin", "/usr/bin"];
        Self(directories.map(PathBuf::from).to_vec())
    }
}

impl Handlers {
    /// Searches only `directory`.
    pub fn of(directory: PathBuf) -> Self {
        Self(vec![directory])
    }

    /// The binary of a handler; `None` for the built-in runtime.
    pub(crate) fn program(&self, handler: &str) -> Result<Option<PathBuf>, Error> {
        if BUILT_IN.contains(&handler) {
            return Ok(None);
        }
        let known = PROGRAMS.iter().find(|(name, _)| *name == handler);
        known
            .and_then(|(_, program)| self.find(program))
            .map(Some)
            .ok_or_else(|| Error::NotFound(format!("no runtime for {handler:?} is configured")))
    }

    /// The CRIU binary, if it is installed.
    pub(crate) fn criu(&self) -> Option<PathBuf> {
        self.find("criu")
    }

    fn find(&self, program: &str) -> Option<PathBuf> {
        self.0.iter().map(|directory| directory.join(program)).find(|path| path.is_file())
    }

    /// All available handlers, as the node's status reports them.
    pub(crate) fn list(&self, user_namespaces: bool) -> Vec<RuntimeHandler> {
        let built_in = BUILT_IN.map(|name| (name, user_namespaces));
        let found = PROGRAMS.iter().filter(|(_, program)| self.find(program).is_some());
        let all = built_in.into_iter().chain(found.map(|(name, _)| (*name, false)));
        all.map(|(name, user_namespaces)| RuntimeHandler {
            name: name.to_owned(),
            features: Some(RuntimeHandlerFeatures { recursive_read_only_mounts: true, user_namespaces }),
        })
        .collect()
    }
}
