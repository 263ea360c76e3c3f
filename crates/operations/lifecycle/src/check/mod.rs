//! `isopod check`: checks this machine for the requirements and suggests fixes. `isopod up` runs the same checks.

mod capacity;
pub mod traffic;

use anyhow::{Context, Result, bail};
use futures::future::LocalBoxFuture;
use isopod_installation::data_dir::{FREE_BYTES_MIN, RUNTIME};
use isopod_installation::process::Process;
use isopod_installation::role::Role;
use std::net::{SocketAddr, TcpListener};

/// What a server's configuration asks of this machine.
#[derive(Debug, Clone)]
pub struct Machine {
    /// Its data directory and addresses, and whether it runs a node. CNI plugins have requirements of their own.
    pub server: crate::node_ip::Server,
    /// The port of the API server.
    pub https_port: u16,
    /// The port of the kubelet.
    pub kubelet_port: u16,
    /// Whether the node runs kube-proxy.
    pub has_proxy: bool,
    /// `None` lets kube-proxy choose.
    pub proxy_mode: Option<isopod_proxy::Mode>,
    /// Whether the node uses another container runtime, which has requirements of its own.
    pub has_external_runtime: bool,
    /// The snapshotter of the built-in runtime.
    pub snapshotter: isopod_runtime::Snapshotter,
    /// The node's `--max-pods`.
    pub max_pods: u32,
    /// The prefix length of the IPv4 pod CIDRs that this server assigns.
    pub ipv4_mask_size: Option<u8>,
}

/// The outcome of one check.
struct Finding {
    name: String,
    problem: Option<String>,
    hint: String,
    /// Whether isopod can run without it, with fewer features.
    optional: bool,
}

impl Finding {
    fn new(name: impl Into<String>, problem: Option<String>, hint: impl Into<String>) -> Self {
        Finding { name: name.into(), problem, hint: hint.into(), optional: false }
    }

    /// The problem and its remedy.
    fn sentence(&self) -> Option<String> {
        let separator = if self.hint.is_empty() { "" } else { "; " };
        Some(format!("{}: {}{separator}{}", self.name, self.problem.as_ref()?, self.hint))
    }
}

fn port(machine: &Machine, number: u16, flag: &str) -> Finding {
    let address = SocketAddr::new(machine.server.bind_address, number);
    // A port that our own running server holds is no problem.
    let problem = match TcpListener::bind(address) {
        Ok(_) => None,
        Err(error) if error.kind() == std::io::ErrorKind::AddrNotAvailable => {
            let problem = format!("{} is not an address of this machine", address.ip());
            let hint = "set --bind-address to an address that `ip address` lists, and pass a public \
                        address to --tls-san";
            return Finding::new(format!("port {number}"), Some(problem), hint);
        }
        Err(_) if Process::of(&machine.server.data_dir).is_some() => None,
        Err(error) => Some(error.to_string()),
    };
    Finding::new(
        format!("port {number}"),
        problem,
        format!(
            "in use by another program: stop it (ss -ltnp 'sport = :{number}') or choose another port with --{flag}"
        ),
    )
}

fn free_space(machine: &Machine) -> Finding {
    let existing =
        machine.server.data_dir.ancestors().find(|p| p.exists()).unwrap_or(std::path::Path::new("/"));
    let problem = match nix::sys::statvfs::statvfs(existing) {
        Ok(s) if s.blocks_available() * s.fragment_size() >= FREE_BYTES_MIN => None,
        Ok(s) => Some(format!("{} MiB free", (s.blocks_available() * s.fragment_size()) >> 20)),
        Err(error) => Some(error.to_string()),
    };
    let remedy = "free at least 1 GiB, or choose another directory with --data-dir";
    // A node that has run must start on a full disk, since it is what evicts pods and removes images.
    let optional = matches!(Role::of(&machine.server.data_dir), Ok(Role::Server | Role::Agent(_)));
    Finding { optional, ..Finding::new(format!("space at {}", existing.display()), problem, remedy) }
}

fn essentials(machine: &Machine, is_server: bool) -> Vec<Finding> {
    let mut findings = Vec::new();
    if machine.server.has_node {
        let root = nix::unistd::geteuid().is_root();
        findings.push(Finding::new(
            "root",
            (!root).then(|| "not running as root".to_owned()),
            "use sudo, --rootless, or --disable-agent to run only the control plane",
        ));
    }
    if is_server {
        findings.push(port(machine, machine.https_port, "https-port"));
    }
    if machine.server.has_node {
        findings.push(port(machine, machine.kubelet_port, "kubelet-port"));
    }
    findings.push(free_space(machine));
    findings
}

/// The mode that kube-proxy will use. Without nftables it falls back to the slower userspace proxy.
async fn proxy_mode(machine: &Machine) -> Finding {
    let (mode, why) = match machine.proxy_mode {
        Some(mode) => (mode, None),
        None => isopod_proxy::find_mode().await,
    };
    Finding {
        name: format!("kube-proxy mode {mode}"),
        problem: why.map(|error| format!("nftables cannot be used: {error}")),
        hint:
            "Services use the userspace proxy, which is slower and hides client IPs from pods; nftables mode \
             needs the kernel module nf_tables"
                .into(),
        optional: true,
    }
}

/// Runs concurrently, since each group mostly waits for the kernel.
async fn node_findings(machine: &Machine) -> Result<Vec<Finding>> {
    use isopod_runtime::Level;
    let root = machine.server.data_dir.join(RUNTIME);
    let snapshotter = machine.snapshotter;
    let runtime = tokio::task::spawn_blocking(move || isopod_runtime::checks(&root, snapshotter));
    let (runtime, network, proxy) = tokio::join!(runtime, isopod_network::check(), proxy_mode(machine));
    let runtime =
        runtime.context("failed to check the container runtime")?.into_iter().map(|check| Finding {
            problem: (check.level != Level::Good).then_some(check.found),
            name: check.name.to_owned(),
            hint: check.hint,
            optional: check.level == Level::Degraded || machine.has_external_runtime,
        });
    let network = network.into_iter().map(|probe| Finding {
        optional: probe.optional || !machine.server.has_built_in_network,
        ..Finding::new(probe.name, probe.problem, probe.hint)
    });
    let proxy = machine.has_proxy.then_some(proxy);
    Ok(runtime.chain(network).chain(proxy).collect())
}

/// Every check that needs no running node.
async fn inspect(machine: &Machine) -> Result<Vec<Finding>> {
    let is_server = !matches!(Role::of(&machine.server.data_dir), Ok(Role::Agent(_)));
    let mut findings = essentials(machine, is_server);
    if is_server {
        let problem =
            crate::node_ip::check::server(&machine.server).await.err().map(|error| format!("{error:#}"));
        findings.push(Finding::new("addresses", problem, ""));
    }
    if machine.server.has_node && nix::unistd::geteuid().is_root() {
        findings.extend(node_findings(machine).await?);
        findings.extend(capacity::findings(machine, is_server));
    }
    Ok(findings)
}

/// Checks the machine for `isopod up`, and returns the number of checks. Prints warnings; with `enforce`, a missing
/// requirement is an error.
pub fn before_start(machine: &Machine, enforce: bool) -> LocalBoxFuture<'_, Result<usize>> {
    Box::pin(async move {
        let findings = inspect(machine).await?;
        let mut faults = String::new();
        for finding in &findings {
            match finding.sentence() {
                Some(sentence) if enforce && !finding.optional => faults += &format!("\n- {sentence}"),
                Some(sentence) => println!("warning: {sentence}"),
                None => {}
            }
        }
        if !faults.is_empty() {
            bail!("this machine is not ready for isopod (--ignore-checks starts it anyway):{faults}");
        }
        Ok(findings.len())
    })
}

/// Prints every finding; fails when something that is needed is missing.
pub fn run(machine: &Machine) -> LocalBoxFuture<'_, Result<()>> {
    Box::pin(async move {
        let findings = inspect(machine).await?;
        let mut failed = 0;
        for finding in &findings {
            match finding.sentence() {
                None => println!("ok       {}", finding.name),
                Some(sentence) if finding.optional => println!("warning  {sentence}"),
                Some(sentence) => {
                    failed += 1;
                    println!("missing  {sentence}");
                }
            }
        }
        let mut total = findings.len();
        if machine.server.has_node && nix::unistd::geteuid().is_root() {
            let (passed, cut) = traffic::print(&machine.server.data_dir).await?;
            total += passed + cut;
            failed += cut;
            if let Some(hint) = isopod_network::firewall::other_nodes_hint().await {
                println!("note     {hint}");
            }
        }
        if failed > 0 {
            bail!("{failed} of {total} checks failed");
        }
        Ok(())
    })
}
