//! The settings of a test cluster, which become flags of `isopod cluster run`.

use crate::{Error, Program, TestCluster};
use std::ffi::OsString;
use std::path::PathBuf;

/// Configures a [`TestCluster`]. The default is one server, which also runs pods.
#[derive(Debug, Clone)]
#[must_use = "call `start` to start the cluster"]
pub struct Builder {
    program: Program,
    flags: Vec<OsString>,
}

impl Default for Builder {
    fn default() -> Self {
        Self { program: Program { path: "isopod".into(), clusters_dir: None }, flags: Vec::new() }
    }
}

impl Builder {
    /// Runs this program instead of the `isopod` in `PATH`.
    pub fn program(mut self, path: impl Into<PathBuf>) -> Self {
        self.program.path = path.into();
        self
    }

    /// Uses another state directory, which has its own images and snapshots.
    pub fn clusters_dir(mut self, directory: impl Into<PathBuf>) -> Self {
        self.program.clusters_dir = Some(directory.into());
        self
    }

    /// The number of control-plane nodes.
    pub fn servers(self, count: u32) -> Self {
        self.flag(format!("--servers={count}"))
    }

    /// The number of additional worker nodes.
    pub fn agents(self, count: u32) -> Self {
        self.flag(format!("--agents={count}"))
    }

    /// The number of simulated nodes, whose pods become Running without containers.
    pub fn fake_nodes(self, count: u32) -> Self {
        self.flag(format!("--fake-nodes={count}"))
    }

    /// Starts a copy of a snapshot that `isopod cluster save` or `import` has made.
    pub fn snapshot(self, name: &str) -> Self {
        self.flag(format!("--from={name}"))
    }

    /// Adds any flag of `isopod cluster run`, such as `--node-memory=1Gi`.
    pub fn flag(mut self, flag: impl Into<OsString>) -> Self {
        self.flags.push(flag.into());
        self
    }

    /// Starts the cluster, and blocks until its nodes are Ready.
    pub fn start(self) -> Result<TestCluster, Error> {
        TestCluster::spawn(self.program, &self.flags)
    }
}
