//! `isopod check`: checks this machine for the requirements and suggests fixes.

use crate::config::Config;
use crate::flags::{ParsedFlags, ServerArgs};
use crate::process::Process;
use anyhow::{Result, bail};
use std::net::{SocketAddr, TcpListener};

/// Bytes that should be free for data; images need more.
const FREE_BYTES_MIN: u64 = 1 << 30;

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

fn essentials(config: &Config) -> Vec<Finding> {
    let mut findings = Vec::new();
    if config.agent {
        let root = nix::unistd::geteuid().is_root();
        findings.push(Finding::new(
            "root",
            (!root).then(|| "not running as root".to_owned()),
            "use sudo, or --disable-agent to run only the control plane",
        ));
    }
    findings.push(port(config, config.flags.https_port, "https-port"));
    if config.agent {
        findings.push(port(config, config.flags.network.kubelet_port, "kubelet-port"));
    }
    findings.push(free_space(config));
    findings
}

/// The failed checks that prevent a start, one line each.
pub(crate) fn faults(config: &Config) -> Vec<String> {
    essentials(config)
        .into_iter()
        .filter_map(|f| Some(format!("- {}: {}; {}", f.name, f.problem?, f.hint)))
        .collect()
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
            "Services use the userspace proxy, which is slower and hides client IPs from pods; for nftables: \
             apt-get install nftables"
                .into(),
        optional: true,
    }
}

async fn node_findings(config: &Config) -> Vec<Finding> {
    use isopod_runtime::Level;
    let root = config.data_dir.join(crate::data_dir::RUNTIME);
    let mut findings: Vec<Finding> = isopod_runtime::checks(&root)
        .into_iter()
        .map(|check| Finding {
            problem: (check.level != Level::Good).then_some(check.found),
            name: check.name.to_owned(),
            hint: check.hint,
            optional: check.level == Level::Degraded,
        })
        .collect();
    for probe in isopod_network::check().await {
        findings.push(Finding {
            optional: probe.optional,
            ..Finding::new(probe.name, probe.problem, probe.hint)
        });
    }
    findings.push(proxy_mode(config).await);
    findings
}

/// Prints every finding; fails when something that is needed is missing.
pub(crate) async fn run(flags: ParsedFlags<ServerArgs>) -> Result<()> {
    let config = Config::load(flags)?;
    let mut findings = essentials(&config);
    if config.agent && nix::unistd::geteuid().is_root() {
        findings.extend(node_findings(&config).await);
    }
    let mut missing = 0;
    for finding in &findings {
        match &finding.problem {
            None => println!("ok       {}", finding.name),
            Some(problem) if finding.optional => {
                println!("warning  {}: {problem}\n         {}", finding.name, finding.hint);
            }
            Some(problem) => {
                missing += 1;
                println!("missing  {}: {problem}\n         {}", finding.name, finding.hint);
            }
        }
    }
    if missing > 0 {
        bail!("{missing} of {} checks failed", findings.len());
    }
    Ok(())
}
