//! An etcd cluster of one or three members, as processes on loopback.

use anyhow::{Context, Result, ensure};
use isopod_kv::{PutRequest, Store, grpc};
use std::path::PathBuf;
use std::process::{Child, Command, Stdio};
use std::sync::Arc;
use std::time::{Duration, Instant};

/// Startup timeout.
const START_MAX: Duration = Duration::from_secs(60);
/// Polling interval during startup.
const LOOK: Duration = Duration::from_millis(5);
const QUOTA_BYTES: u64 = 8 << 30;

/// What to start.
pub(crate) struct Program {
    path: PathBuf,
    arguments: &'static [&'static str],
}

impl Program {
    pub(crate) fn new(path: PathBuf, arguments: &'static [&'static str]) -> Self {
        Self { path, arguments }
    }

    fn command(&self) -> Command {
        let mut command = Command::new(&self.path);
        command.args(self.arguments);
        command
    }

    pub(crate) fn version(&self) -> Result<String> {
        let mut command = Command::new(&self.path);
        let text = isopod_testkit::run_ok(command.arg("--version"))?;
        Ok(text.lines().next().unwrap_or_default().to_owned())
    }
}

/// Members that run. Dropping it ends them and removes their data.
pub(crate) struct Group {
    members: Vec<(Command, Option<Child>)>,
    endpoints: Vec<String>,
    stores: Vec<Arc<dyn Store>>,
    _directory: tempfile::TempDir,
}

fn reserved_url() -> String {
    format!("http://{}", isopod_testkit::reserved_address())
}

impl Group {
    pub(crate) async fn start(program: &Program, count: usize) -> Result<Self> {
        // Beside the build, since a temporary directory may be in memory.
        let directory = tempfile::tempdir_in(env!("CARGO_TARGET_TMPDIR"))?;
        let peers: Vec<_> = (0..count).map(|_| reserved_url()).collect();
        let named: Vec<_> = peers.iter().enumerate().map(|(n, url)| format!("m{n}={url}")).collect();
        let (mut members, mut endpoints) = (Vec::new(), Vec::new());
        for (n, peer) in peers.iter().enumerate() {
            let client = reserved_url();
            let mut command = program.command();
            command
                .args(["--name", &format!("m{n}"), "--data-dir"])
                .arg(directory.path().join(n.to_string()))
                .args(["--listen-client-urls", &client, "--advertise-client-urls", &client])
                .args(["--listen-peer-urls", peer, "--initial-advertise-peer-urls", peer])
                .args(["--initial-cluster", &named.join(",")])
                .args(["--quota-backend-bytes", &QUOTA_BYTES.to_string()])
                .stdin(Stdio::null())
                .stdout(Stdio::null())
                .stderr(Stdio::null());
            members.push((command, None));
            endpoints.push(client);
        }
        let stores = endpoints.iter().map(|url| grpc::connect(std::slice::from_ref(url), None));
        let stores = stores.collect::<Result<_, _>>()?;
        let mut group = Self { members, endpoints, stores, _directory: directory };
        for n in 0..count {
            group.launch(n)?;
        }
        group.all_answer().await?;
        Ok(group)
    }

    pub(crate) fn launch(&mut self, n: usize) -> Result<()> {
        let (command, process) = &mut self.members[n];
        *process = Some(command.spawn().with_context(|| format!("start {command:?}"))?);
        Ok(())
    }

    /// Kills a member.
    pub(crate) fn kill(&mut self, n: usize) -> Result<()> {
        if let Some(mut process) = self.members[n].1.take() {
            process.kill()?;
            process.wait()?;
        }
        Ok(())
    }

    /// Waits until all that run know a leader.
    pub(crate) async fn all_answer(&self) -> Result<()> {
        let deadline = Instant::now() + START_MAX;
        for store in &self.stores {
            while !store.status().await.is_ok_and(|status| status.leader != 0) {
                ensure!(Instant::now() < deadline, "a member does not answer");
                tokio::time::sleep(LOOK).await;
            }
        }
        Ok(())
    }

    /// Which member leads, and its ID.
    pub(crate) async fn leader(&self) -> Result<(usize, u64)> {
        for (n, store) in self.stores.iter().enumerate() {
            let status = store.status().await?;
            if status.header.is_some_and(|header| header.member_id == status.leader) {
                return Ok((n, status.leader));
            }
        }
        anyhow::bail!("nobody leads")
    }

    /// Waits until a running member reports a new leader, and then for a write. Writing earlier could block for the
    /// request's whole timeout.
    pub(crate) async fn leader_after(&self, gone: u64, limit: Duration) -> Result<()> {
        let running = self.members.iter().zip(&self.stores).filter(|((_, process), _)| process.is_some());
        let writes = running.map(|(_, store)| {
            Box::pin(async move {
                while !store.status().await.is_ok_and(|status| ![0, gone].contains(&status.leader))
                    || store.put(PutRequest::new("/election", "over")).await.is_err()
                {
                    tokio::time::sleep(LOOK).await;
                }
            })
        });
        tokio::time::timeout(limit, futures::future::select_all(writes)).await.context("no new leader")?;
        Ok(())
    }

    /// The leader's client URL.
    pub(crate) async fn leader_url(&self) -> Result<String> {
        Ok(self.endpoints[self.leader().await?.0].clone())
    }

    /// Connections to the leader.
    pub(crate) async fn connect(&self, count: usize) -> Result<Vec<Arc<dyn Store>>> {
        let (leader, _) = self.leader().await?;
        (0..count).map(|_| Ok(grpc::connect(&self.endpoints[leader..=leader], None)?)).collect()
    }

    /// Bytes of memory that the members hold themselves, without pages of files mapped.
    pub(crate) fn resident(&self) -> Result<f64> {
        let mut sum = 0.0;
        for (_, process) in &self.members {
            let Some(process) = process else { continue };
            let status = std::fs::read_to_string(format!("/proc/{}/status", process.id()))?;
            let line = status.lines().find_map(|line| line.strip_prefix("RssAnon:")).context("RssAnon")?;
            sum += 1024.0 * line.trim().trim_end_matches("kB").trim().parse::<f64>()?;
        }
        Ok(sum)
    }
}

impl Drop for Group {
    fn drop(&mut self) {
        for n in 0..self.members.len() {
            let _ = self.kill(n);
        }
    }
}
