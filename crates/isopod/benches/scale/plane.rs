//! The processes of a control plane, and their resource usage. They end when it is dropped or the benchmark is killed.

use crate::objects::CLUSTER_CIDR;
use crate::server::{self, ADDRESS};
use crate::wire::{self, Client};
use anyhow::{Context, Result, bail, ensure};
use isopod_client::{Clock, SystemClock};
use isopod_pki::{Authority, Credentials, Identity, Leaf};
use isopod_testkit::Process;
use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;
use std::cell::RefCell;
use std::collections::BTreeMap;
use std::fs;
use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::sync::Arc;
use std::time::{Duration, Instant};
use tempfile::TempDir;

const API_PORT: u16 = 6443;
/// An etcd member listens for clients on this port plus twice its number, and for peers on the next.
const ETCD_PORT: u16 = 2379;
/// The size that etcd recommends at most. The default of 2 GiB is too small for 150,000 pods with their history.
const QUOTA: &str = "--quota-backend-bytes=8589934592";
/// So high that upstream's controllers and scheduler are limited by CPU alone.
const UNTHROTTLED: [&str; 2] = ["--kube-api-qps=5000", "--kube-api-burst=5000"];
const CERTIFICATE_LIFE: Duration = Duration::from_secs(24 * 3600);
const POLL_INTERVAL: Duration = Duration::from_millis(50);
/// Lines of each log that are printed after a failure.
const LOG_LINES: usize = 8;
/// The report of `src/long_polls.rs`.
const LONG_POLLS: &str = "long-polls";

#[derive(Clone, Copy, PartialEq)]
pub(crate) enum Topology {
    Server,
    Upstream,
    Etcd,
    Overrides,
}

impl Topology {
    pub(crate) fn describe(self) -> String {
        match self {
            Self::Server => "isopod server".to_owned(),
            Self::Upstream => {
                let version = server::programs().and_then(|[_, upstream]| upstream.version());
                format!("upstream's control plane {}", version.unwrap_or_default())
            }
            Self::Etcd => "three isopod API servers on a three-member etcd".to_owned(),
            Self::Overrides => format!("{}, and an etcd each for events and Leases", Self::Etcd.describe()),
        }
    }
}

/// CPU time and memory of one or more processes.
#[derive(Clone, Copy, Default)]
pub(crate) struct Usage {
    pub(crate) cpu_seconds: f64,
    pub(crate) resident_mib: f64,
    pub(crate) anonymous_mib: f64,
    /// The sum of the processes' peaks since [`ControlPlane::reset_peak`].
    pub(crate) peak_mib: f64,
}

impl Usage {
    fn add(&mut self, pid: u32) -> Result<()> {
        let status = fs::read_to_string(format!("/proc/{pid}/status"))?;
        let mib = |field: &str| -> Result<f64> {
            let value = status.lines().find_map(|line| line.strip_prefix(field)?.strip_suffix("kB"));
            Ok(value.with_context(|| format!("process {pid} has exited"))?.trim().parse::<f64>()? / 1024.0)
        };
        let basic = wire::Usage::of(pid)?;
        self.cpu_seconds += basic.cpu_seconds;
        self.resident_mib += basic.resident_mib;
        self.anonymous_mib += mib("RssAnon:")?;
        self.peak_mib += mib("VmHWM:")?;
        Ok(())
    }
}

struct Component {
    name: String,
    serves_api: bool,
    command: Command,
    child: RefCell<Process>,
}

impl Component {
    fn pid(&self) -> u32 {
        self.child.borrow().id()
    }
}

pub(crate) struct ControlPlane {
    processes: Vec<Component>,
    pub(crate) addresses: Vec<SocketAddr>,
    pki: PathBuf,
    timeout: Duration,
    directory: TempDir,
}

/// Issues client certificates.
pub(crate) struct Issuer {
    client_ca: Authority,
    serving_ca_pem: String,
}

impl Issuer {
    fn leaf(&self, user: &str, group: Option<&str>) -> Result<Leaf> {
        Ok(self.client_ca.issue(&Identity::client(user, group), CERTIFICATE_LIFE, SystemClock.now())?)
    }

    pub(crate) fn tls(&self, user: &str, group: &str) -> Result<Arc<rustls::ClientConfig>> {
        let leaf = self.leaf(user, Some(group))?;
        let mut tls = isopod_pki::tls::client_config(&self.serving_ca_pem, Some(&leaf), &["h2"])?;
        // client-go does not resume sessions.
        Arc::make_mut(&mut tls).resumption = rustls::client::Resumption::disabled();
        Ok(tls)
    }
}

fn strings(words: &[&str]) -> Vec<String> {
    words.iter().map(ToString::to_string).collect()
}

impl ControlPlane {
    /// `controller_flags` are flags that `isopod server` and both controller managers have.
    pub(crate) async fn start(
        topology: Topology,
        controller_flags: &[&str],
        timeout: Duration,
    ) -> Result<Self> {
        // Beside the build, since a temporary directory may be in memory.
        let directory = tempfile::tempdir_in(env!("CARGO_TARGET_TMPDIR"))?;
        let servers = if matches!(topology, Topology::Etcd | Topology::Overrides) { 3 } else { 1 };
        let addresses = (0..servers).map(|number| SocketAddr::from((ADDRESS, API_PORT + number))).collect();
        let pki = directory.path().join("data/pki");
        let mut plane = Self { processes: Vec::new(), addresses, pki, timeout, directory };
        let mut flags = strings(controller_flags);
        flags.push(format!("--cluster-cidr={CLUSTER_CIDR}"));
        let started = match topology {
            Topology::Server => plane.start_server(flags).await,
            _ => plane.start_components(topology, servers, flags).await,
        };
        started.inspect_err(|_| eprintln!("{}", plane.log_tails()))?;
        Ok(plane)
    }

    fn file(&self, name: &str) -> String {
        self.directory.path().join(name).to_string_lossy().into_owned()
    }

    fn spawn(&mut self, name: String, serves_api: bool, program: &Path, arguments: &[String]) -> Result<()> {
        let mut command = Command::new("setpriv");
        command.args(["--pdeathsig", "KILL"]).arg(program).args(arguments);
        command.env("ISOPOD_TEST_LONG_POLLS", self.file(LONG_POLLS));
        let child = Process::start_logged(&mut command, self.file(&format!("{name}.log")).as_ref())?.into();
        self.processes.push(Component { name, serves_api, command, child });
        Ok(())
    }

    async fn start_server(&mut self, flags: Vec<String>) -> Result<()> {
        let (data, run, ip) = (self.file("data"), self.file("run"), ADDRESS.to_string());
        let own = ["server", "--disable-agent", "--node-name=server", "--node-ip", &ip, QUOTA];
        let arguments = [strings(&own), strings(&["--data-dir", &data, "--run-dir", &run]), flags].concat();
        self.spawn("server".to_owned(), true, wire::binary(), &arguments)?;
        self.await_ready().await
    }

    /// Starts an etcd cluster, and returns its client URLs.
    fn start_etcd(&mut self, role: &str, members: std::ops::Range<u16>) -> Result<Vec<String>> {
        let url = |member: u16, offset: u16| format!("http://127.0.0.1:{}", ETCD_PORT + 2 * member + offset);
        let peers: Vec<String> =
            members.clone().map(|member| format!("{role}-{member}={}", url(member, 1))).collect();
        for member in members.clone() {
            let name = format!("{role}-{member}");
            let arguments = [
                format!("--name={name}"),
                format!("--data-dir={}", self.file(&name)),
                format!("--listen-client-urls={}", url(member, 0)),
                format!("--advertise-client-urls={}", url(member, 0)),
                format!("--listen-peer-urls={}", url(member, 1)),
                format!("--initial-advertise-peer-urls={}", url(member, 1)),
                format!("--initial-cluster={}", peers.join(",")),
                QUOTA.to_owned(),
            ];
            self.spawn(name, false, &server::etcd()?, &arguments)?;
        }
        Ok(members.map(|member| url(member, 0)).collect())
    }

    async fn start_components(&mut self, topology: Topology, servers: u16, flags: Vec<String>) -> Result<()> {
        let upstream = (topology == Topology::Upstream).then(server::programs).transpose()?;
        let component = |name: &str| match &upstream {
            Some([_, upstream]) => (upstream.api.0.with_file_name(name), Vec::new()),
            None => (wire::binary().to_owned(), strings(&[name])),
        };
        fs::create_dir_all(self.file("data"))?;
        server::certificates(&self.pki)?;
        let store = self.start_etcd("etcd", 0..servers)?.join(",");
        let mut more = strings(&["--enable-admission-plugins=NodeRestriction"]);
        if topology == Topology::Overrides {
            let events = self.start_etcd("etcd-events", servers..servers + 1)?.join(";");
            let leases = self.start_etcd("etcd-leases", servers + 1..servers + 2)?.join(";");
            more.push(format!(
                "--etcd-servers-overrides=/events#{events},coordination.k8s.io/leases#{leases}"
            ));
        }
        for number in 0..servers {
            let (program, first) = component("kube-apiserver");
            let own = server::api_flags(&self.pki, store.clone(), API_PORT + number);
            self.spawn(
                format!("kube-apiserver-{number}"),
                true,
                &program,
                &[first, own, more.clone()].concat(),
            )?;
        }
        self.await_ready().await?;

        let root_ca = format!("--root-ca-file={}", self.file("data/pki/serving-ca.crt"));
        let own = ["--use-service-account-credentials=true", "--allocate-node-cidrs=true", &root_ca];
        let clients =
            [("kube-controller-manager", [strings(&own), flags].concat()), ("kube-scheduler", vec![])];
        let issuer = self.issuer()?;
        for (number, (name, own)) in clients.into_iter().enumerate() {
            let (user, path) = (format!("system:{name}"), self.file(&format!("{name}.kubeconfig")));
            let url = format!("https://{}", self.addresses[number % self.addresses.len()]);
            let leaf = issuer.leaf(&user, None)?;
            let credentials = Credentials::Certificate(&leaf);
            fs::write(
                &path,
                isopod_pki::kubeconfig("scale", &url, &issuer.serving_ca_pem, &user, &credentials),
            )?;
            let (program, first) = component(name);
            let shared = strings(&["--kubeconfig", &path, "--leader-elect=false", "--secure-port=0"]);
            let limits = strings(if upstream.is_some() { &UNTHROTTLED } else { &[] });
            self.spawn(name.to_owned(), false, &program, &[first, shared, limits, own].concat())?;
        }
        Ok(())
    }

    pub(crate) fn issuer(&self) -> Result<Issuer> {
        Ok(Issuer {
            client_ca: Authority::from_files(
                &self.pki.join("client-ca.crt"),
                &self.pki.join("client-ca.key"),
            )?,
            serving_ca_pem: fs::read_to_string(self.pki.join("serving-ca.crt"))?,
        })
    }

    /// Waits until `/readyz` succeeds on every API server.
    pub(crate) async fn await_ready(&self) -> Result<()> {
        let deadline = tokio::time::Instant::now() + self.timeout;
        for &address in &self.addresses {
            let probe =
                async || Client::open(address, &self.pki, 1).await?.must("GET", "/readyz", "".into()).await;
            let mut last = "no response".to_owned();
            loop {
                match tokio::time::timeout_at(deadline, probe()).await {
                    Ok(Ok(_)) => break,
                    Ok(Err(error)) if tokio::time::Instant::now() < deadline => last = format!("{error:#}"),
                    _ => bail!("{address} is not ready after {:?}: {last}", self.timeout),
                }
                self.ensure_alive()?;
                tokio::time::sleep(POLL_INTERVAL).await;
            }
        }
        Ok(())
    }

    pub(crate) fn ensure_alive(&self) -> Result<()> {
        for process in &self.processes {
            if let Some(status) = process.child.borrow_mut().try_wait()? {
                bail!("{} ended with {status}", process.name);
            }
        }
        Ok(())
    }

    /// Stops all processes that serve the API, and starts them again.
    pub(crate) async fn restart(&mut self, signal: Signal) -> Result<()> {
        // The ID of a process that was already waited for may belong to another.
        self.ensure_alive()?;
        let began = Instant::now();
        for process in self.processes.iter().filter(|process| process.serves_api) {
            kill(Pid::from_raw(process.pid() as i32), signal)?;
        }
        for process in self.processes.iter_mut().filter(|process| process.serves_api) {
            while process.child.get_mut().try_wait()?.is_none() {
                ensure!(began.elapsed() < self.timeout, "{} did not stop on {signal}", process.name);
                tokio::time::sleep(POLL_INTERVAL).await;
            }
            process.child = Process::start(&mut process.command)?.into();
        }
        Ok(())
    }

    /// Of all processes. The CPU time of a restarted process begins at zero.
    pub(crate) fn usage(&self) -> Result<Usage> {
        self.ensure_alive()?;
        let mut sum = Usage::default();
        self.processes.iter().try_for_each(|process| sum.add(process.pid()))?;
        Ok(sum)
    }

    pub(crate) fn usage_by_process(&self) -> Result<Vec<(&str, wire::Usage)>> {
        self.processes.iter().map(|process| Ok((&*process.name, wire::Usage::of(process.pid())?))).collect()
    }

    /// Sets the peak memory to the current one (proc_pid_clear_refs(5)).
    pub(crate) fn reset_peak(&self) -> Result<()> {
        let reset = |process: &Component| fs::write(format!("/proc/{}/clear_refs", process.pid()), "5");
        self.processes.iter().try_for_each(reset).context("failed to reset the peak memory")
    }

    /// Prints the tasks that have run for more than 20 ms without yielding since the last call.
    pub(crate) fn print_long_polls(&self) -> Result<()> {
        let path = self.file(LONG_POLLS);
        // Other programs, and earlier releases, have no detector.
        let Ok(report) = fs::read_to_string(&path) else { return Ok(()) };
        fs::write(&path, "")?;
        let mut tasks = BTreeMap::<&str, Vec<u32>>::new();
        for (milliseconds, place) in report.lines().filter_map(|line| line.split_once(' ')) {
            tasks.entry(place).or_default().push(milliseconds.parse()?);
        }
        for (place, times) in tasks {
            let longest = times.iter().max().unwrap_or(&0);
            println!("    did not yield for up to {longest} ms, {} times: the task of {place}", times.len());
        }
        Ok(())
    }

    pub(crate) fn log_tails(&self) -> String {
        let tail = |process: &Component| {
            let log = fs::read_to_string(self.file(&format!("{}.log", process.name))).unwrap_or_default();
            let lines: Vec<&str> = log.lines().collect();
            format!("--- {}\n{}\n", process.name, lines[lines.len().saturating_sub(LOG_LINES)..].join("\n"))
        };
        self.processes.iter().map(tail).collect()
    }
}
