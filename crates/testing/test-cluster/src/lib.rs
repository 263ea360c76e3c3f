//! Gives a kube-rs test a Kubernetes cluster of its own. It needs the `isopod` program; see docs/ci.md.
//!
//! # Examples
//!
//! A cluster of two nodes, which is deleted when it is dropped:
//!
//! ```no_run
//! use isopod_test_cluster::TestCluster;
//! use k8s_openapi::api::core::v1::Node;
//! use kube::api::{Api, ListParams, ResourceExt};
//!
//! # async fn test() -> Result<(), Box<dyn std::error::Error>> {
//! let cluster = TestCluster::builder().agents(1).start()?;
//! let nodes = Api::<Node>::all(cluster.client().await?).list(&ListParams::default()).await?;
//! let names: Vec<String> = nodes.iter().map(ResourceExt::name_any).collect();
//! assert_eq!(names, ["agent-1", "server-1"]);
//! # Ok(())
//! # }
//! ```
//!
//! A missing program is an error, so no test passes without its cluster:
//!
//! ```
//! use isopod_test_cluster::{Error, TestCluster};
//!
//! let error = TestCluster::builder().program("/absent/isopod").start().unwrap_err();
//! assert!(matches!(error, Error::Run { .. }));
//! assert_eq!(error.to_string(), "failed to run /absent/isopod");
//! ```
//!
//! # Cleanup
//!
//! The cluster belongs to an `isopod cluster run` whose command waits for the end of a pipe from the test. The kernel
//! closes that pipe however the test process ends, so the cluster is deleted even if no destructor runs.

mod builder;

pub use builder::Builder;

use kube::config::{KubeConfigOptions, Kubeconfig, KubeconfigError};
use std::ffi::OsStr;
use std::fs::File;
use std::io::{self, BufRead, BufReader, Read, Seek};
use std::os::unix::process::CommandExt;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, ExitStatus, Stdio};

/// The command of `isopod cluster run`: it reports the cluster, and exits when its standard input is closed.
const HOLD: &str = r#"printf '%s\n' "$ISOPOD_CLUSTER" "$KUBECONFIG"; read -r _ || true"#;

/// Why a cluster could not be started, used or deleted.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum Error {
    /// The program is not installed, or the operating system refused to run it.
    #[error("failed to run {}", program.display())]
    Run {
        /// The program's name or path.
        program: PathBuf,
        /// The operating system's error.
        source: io::Error,
    },
    /// The program reported an error.
    #[error("isopod failed ({status}): {}", stderr.trim_end())]
    Failed {
        /// How it exited.
        status: ExitStatus,
        /// Its progress and error messages.
        stderr: String,
    },
    /// The cluster's kubeconfig is unusable.
    #[error("failed to load the cluster's kubeconfig")]
    Kubeconfig(#[source] Box<KubeconfigError>),
    /// kube-rs refused the configuration.
    #[error("failed to create a client")]
    Client(#[source] Box<kube::Error>),
}

/// A running local cluster. Dropping it deletes the cluster, and waits for that.
#[derive(Debug)]
pub struct TestCluster {
    name: String,
    kubeconfig: PathBuf,
    run: Run,
}

impl TestCluster {
    /// Starts a cluster of one node, and blocks until it is Ready.
    pub fn start() -> Result<Self, Error> {
        Self::builder().start()
    }

    /// Configures a cluster.
    pub fn builder() -> Builder {
        Builder::default()
    }

    /// The cluster's generated name.
    pub fn name(&self) -> &str {
        &self.name
    }

    /// The path of the admin kubeconfig, for `KUBECONFIG` of other programs.
    pub fn kubeconfig(&self) -> &Path {
        &self.kubeconfig
    }

    /// The admin's client configuration, for a client with other settings or layers.
    pub async fn config(&self) -> Result<kube::Config, Error> {
        let unusable = |error| Error::Kubeconfig(Box::new(error));
        let kubeconfig = Kubeconfig::read_from(&self.kubeconfig).map_err(unusable)?;
        let loaded = kube::Config::from_custom_kubeconfig(kubeconfig, &KubeConfigOptions::default()).await;
        // The server is on this machine, whatever `HTTPS_PROXY` says.
        let mut config = loaded.map_err(unusable)?;
        config.proxy_url = None;
        Ok(config)
    }

    /// A client with full access to the cluster.
    pub async fn client(&self) -> Result<kube::Client, Error> {
        self.config().await?.try_into().map_err(|error| Error::Client(Box::new(error)))
    }

    /// Imports an OCI or Docker image archive into the image store, which all local clusters share.
    pub fn import_image(&self, archive: impl AsRef<Path>) -> Result<(), Error> {
        self.run.program.output("image", ["import".as_ref(), archive.as_ref().as_os_str()]).map(drop)
    }

    /// Runs `isopod cluster SUBCOMMAND… NAME ARGUMENT…` for this cluster, and returns its standard output.
    ///
    /// For example, `cluster.command(&["node", "stop"], &["agent-1"])` stops a node.
    pub fn command(&self, subcommand: &[&str], arguments: &[&str]) -> Result<String, Error> {
        self.run.program.output("cluster", [subcommand, &[&self.name], arguments].concat())
    }

    /// Deletes the cluster like dropping it, but reports a failure.
    pub fn delete(mut self) -> Result<(), Error> {
        match self.run.finish()? {
            (status, _) if status.success() => Ok(()),
            (status, stderr) => Err(Error::Failed { status, stderr }),
        }
    }

    fn spawn(program: Program, flags: &[impl AsRef<OsStr>]) -> Result<Self, Error> {
        // Unlike a pipe, a file stays writable after the test process has died.
        let stderr = tempfile::tempfile().map_err(|error| program.error(error))?;
        let mut command = program.command("cluster");
        command.arg("run").args(flags).args(["--", "sh", "-c", HOLD]);
        // A test runner that kills the test's process group must not interrupt the deletion.
        command.process_group(0).stdin(Stdio::piped()).stdout(Stdio::piped());
        let spawned = stderr.try_clone().and_then(|stderr| command.stderr(stderr).spawn());
        let mut run = Run { child: spawned.map_err(|error| program.error(error))?, stderr, program };

        let stdout = run.child.stdout.take().expect("standard output is piped");
        let mut lines = BufReader::new(stdout).lines().map_while(Result::ok);
        if let (Some(name), Some(kubeconfig)) = (lines.next(), lines.next()) {
            return Ok(Self { name, kubeconfig: kubeconfig.into(), run });
        }
        let (status, stderr) = run.finish()?;
        Err(Error::Failed { status, stderr })
    }
}

/// The `isopod` program and its state directory.
#[derive(Debug, Clone)]
struct Program {
    path: PathBuf,
    clusters_dir: Option<PathBuf>,
}

impl Program {
    fn command(&self, subcommand: &str) -> Command {
        let mut command = Command::new(&self.path);
        command.arg(subcommand);
        if let Some(directory) = &self.clusters_dir {
            command.arg("--clusters-dir").arg(directory);
        }
        command
    }

    fn output(
        &self,
        subcommand: &str,
        arguments: impl IntoIterator<Item: AsRef<OsStr>>,
    ) -> Result<String, Error> {
        let output = self.command(subcommand).args(arguments).output().map_err(|error| self.error(error))?;
        let text = |bytes| String::from_utf8_lossy(bytes).into_owned();
        if !output.status.success() {
            return Err(Error::Failed { status: output.status, stderr: text(&output.stderr) });
        }
        Ok(text(&output.stdout))
    }

    fn error(&self, source: io::Error) -> Error {
        Error::Run { program: self.path.clone(), source }
    }
}

/// The process of `isopod cluster run`.
#[derive(Debug)]
struct Run {
    program: Program,
    child: Child,
    stderr: File,
}

impl Run {
    /// Closes the pipe, waits for the process, and returns its status and standard error.
    fn finish(&mut self) -> Result<(ExitStatus, String), Error> {
        drop(self.child.stdin.take());
        let status = self.child.wait().map_err(|error| self.program.error(error))?;
        let mut stderr = Vec::new();
        let read = self.stderr.rewind().and_then(|()| self.stderr.read_to_end(&mut stderr));
        read.map_err(|error| self.program.error(error))?;
        Ok((status, String::from_utf8_lossy(&stderr).into_owned()))
    }
}

impl Drop for Run {
    fn drop(&mut self) {
        // `TestCluster::delete` is for callers that want the error.
        let _ = self.finish();
    }
}
