//! `isopod check`: checks this machine for the requirements and suggests fixes. `isopod up` runs the same checks.

pub(crate) mod traffic;

use crate::config::Config;
use crate::flags::{ParsedFlags, ServerArgs};
use crate::process::Process;
use crate::role::Role;
use anyhow::{Context, Result, bail};
use std::net::{SocketAddr, TcpListener};

/// Bytes that should be free for data; images need more.
pub(crate) const FREE_BYTES_MIN: u64 = 1 << 30;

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

fn port(config: &Config, number: u16, flag: &str) -> Finding {
    let address = SocketAddr::new(config.bind_address, number);
    // A port that our own running server holds is no problem.
    let problem = match TcpListener::bind(address) {
        Ok(_) => None,
        Err(_) if Process::of(&config.data_dir).is_some() => None,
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

fn free_space(config: &Config) -> Finding {
    let existing = config.data_dir.ancestors().find(|p| p.exists()).unwrap_or(std::path::Path::new("/"));
    let problem = match nix::sys::statvfs::statvfs(existing) {
        Ok(s) if s.blocks_available() * s.fragment_size() >= FREE_BYTES_MIN => None,
        Ok(s) => Some(format!("{} MiB free", (s.blocks_available() * s.fragment_size()) >> 20)),
        Err(error) => Some(error.to_string()),
    };
    Finding::new(
        format!("space at {}", existing.display()),
        problem,
        "free at least 1 GiB, or choose another directory with --data-dir",
    )
}

fn essentials(config: &Config, is_server: bool) -> Vec<Finding> {
    let mut findings = Vec::new();
    if config.agent {
        let root = nix::unistd::geteuid().is_root();
        findings.push(Finding::new(
            "root",
            (!root).then(|| "not running as root".to_owned()),
            "use sudo, --rootless, or --disable-agent to run only the control plane",
        ));
    }
    if is_server {
        findings.push(port(config, config.flags.https_port, "https-port"));
    }
    if config.agent {
        findings.push(port(config, config.flags.network.kubelet_port, "kubelet-port"));
    }
    findings.push(free_space(config));
    findings
}

/// The mode that kube-proxy will use. Without nftables it falls back to the slower userspace proxy.
async fn proxy_mode(config: &Config) -> Finding {
    let (mode, why) = match config.proxy_mode {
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

fn has_external_runtime(config: &Config) -> bool {
    config.flags.node.runtime.external(&config.flags.directories.run_dir).is_some()
}

/// CNI plugins and external runtimes have requirements of their own.
pub(crate) fn has_built_in_network(config: &Config) -> bool {
    config.flags.node.cni_conf_dir.is_none() && !has_external_runtime(config)
}

/// Runs concurrently, since each group mostly waits for the kernel.
async fn node_findings(config: &Config) -> Result<Vec<Finding>> {
    use isopod_runtime::Level;
    let root = config.data_dir.join(crate::data_dir::RUNTIME);
    let snapshotter = config.flags.node.runtime.snapshotter();
    let runtime = tokio::task::spawn_blocking(move || isopod_runtime::checks(&root, snapshotter));
    let (runtime, network, proxy) = tokio::join!(runtime, isopod_network::check(), proxy_mode(config));
    let runtime =
        runtime.context("failed to check the container runtime")?.into_iter().map(|check| Finding {
            problem: (check.level != Level::Good).then_some(check.found),
            name: check.name.to_owned(),
            hint: check.hint,
            optional: check.level == Level::Degraded || has_external_runtime(config),
        });
    let network = network.into_iter().map(|probe| Finding {
        optional: probe.optional || !has_built_in_network(config),
        ..Finding::new(probe.name, probe.problem, probe.hint)
    });
    let proxy = (!config.flags.components.disable_kube_proxy).then_some(proxy);
    Ok(runtime.chain(network).chain(proxy).collect())
}

/// Every check that needs no running node.
async fn machine(config: &Config) -> Result<Vec<Finding>> {
    let is_server = !matches!(Role::of(&config.data_dir), Ok(Role::Agent(_)));
    let mut findings = essentials(config, is_server);
    if is_server {
        let problem = crate::node_ip::check::server(config).await.err().map(|error| format!("{error:#}"));
        findings.push(Finding::new("addresses", problem, ""));
    }
    if config.agent && nix::unistd::geteuid().is_root() {
        findings.extend(node_findings(config).await?);
    }
    Ok(findings)
}

/// Checks the machine for `isopod up`, and returns the number of checks. Prints warnings; with `enforce`, a missing
/// requirement is an error.
pub(crate) async fn before_start(config: &Config, enforce: bool) -> Result<usize> {
    let findings = machine(config).await?;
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
}

/// Prints every finding; fails when something that is needed is missing.
pub(crate) async fn run(flags: ParsedFlags<ServerArgs>) -> Result<()> {
    let config = Config::load(flags)?;
    config.notes.iter().for_each(|note| eprintln!("warning: {note}"));
    let findings = machine(&config).await?;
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
    if config.agent && nix::unistd::geteuid().is_root() {
        let (passed, cut) = traffic::print(&config.data_dir).await?;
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
}
