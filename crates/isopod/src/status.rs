//! `isopod status`: the components, their health, the version and memory usage.

use crate::admin::{admin_client, is_ready, kubeconfig, text_of};
use crate::flags::Directories;
use crate::process::{self, Process};
use crate::role::Role;
use anyhow::{Context, Result, bail};
use clap::Args;
use k8s_openapi::api::core::v1::{Node, Pod};
use kube::Api;
use kube::api::ListParams;
use std::path::Path;
use std::time::Duration;

/// kube-proxy's endpoint that reports its mode, and the timeout for it.
const PROXY_MODE: &str = "http://127.0.0.1:10249/proxyMode";
const PROXY_ANSWER_MAX: Duration = Duration::from_secs(2);

/// Flags of `isopod status`.
#[derive(Args, Debug, Clone)]
pub(crate) struct StatusArgs {
    #[command(flatten)]
    pub(crate) directories: Directories,
}

fn mebibytes(bytes: u64) -> String {
    format!("{:.1} MiB", bytes as f64 / (1024.0 * 1024.0))
}

/// The mode reported by the kube-proxy in this network namespace.
async fn proxy_mode() -> Option<String> {
    // Plain HTTP needs no CAs, and loading the system's fails on a machine that has none.
    let client = reqwest::Client::builder().tls_certs_only([]).no_proxy();
    let client = client.timeout(PROXY_ANSWER_MAX).build().ok()?;
    let answer = client.get(PROXY_MODE).send().await.ok()?.error_for_status().ok()?;
    answer.text().await.ok()
}

/// Prints how other nodes' pods are reached, and the limitations of running without nftables.
async fn print_network(data_dir: &Path) {
    // There are no such routes with CNI plugins or without a node.
    let routes = isopod_network::reached().await.unwrap_or_default();
    if !routes.is_empty() {
        let routes: Vec<String> = routes.iter().map(|(kind, count)| format!("{count} {kind}")).collect();
        println!("pod CIDRs   of other nodes: {}", routes.join(", "));
    }
    if let Some(why) = crate::agent::without_nftables(data_dir) {
        println!(
            "network     without nftables: isopod proxies host ports; pod traffic to other machines is not \
             masqueraded ({why})"
        );
    }
}

/// Prints the state of the cluster; fails when it does not run or is not ready.
pub(crate) async fn run(args: StatusArgs) -> Result<()> {
    let server = Process::running(&args.directories.data_dir)?;
    if let Role::Agent(joined) = Role::of(&args.directories.data_dir)? {
        println!("agent       pid {}, {}", server.pid, server.memory().map_or("-".into(), mebibytes));
        println!("node        {}", joined.node);
        println!("servers     {}", joined.servers.join(", "));
        println!("kube-proxy  {}", proxy_mode().await.as_deref().unwrap_or("not responding"));
        print_network(&args.directories.data_dir).await;
        return Ok(());
    }
    let client = admin_client(&args.directories.data_dir).await?;
    let version = client.apiserver_version().await.context("failed to query the API server")?;
    println!("server      pid {}, {}", server.pid, server.memory().map_or("-".into(), mebibytes));
    println!("version     {}", version.git_version);
    let shims = crate::agent::shim_pids(&args.directories.data_dir, &crate::run_dir::of(&args.directories));
    let shims: Vec<u64> = shims.into_iter().filter_map(process::memory).collect();
    println!("shims       {}, {}", shims.len(), mebibytes(shims.iter().sum()));
    println!("kubeconfig  {}", kubeconfig(&args.directories.data_dir).display());
    if let Some(mode) = proxy_mode().await {
        println!("kube-proxy  {mode}");
    }
    print_network(&args.directories.data_dir).await;
    let has_space = crate::store_status::print(&client).await?;
    let verbose = text_of(&client, "/readyz?verbose").await?;
    for line in verbose.lines().filter(|l| l.starts_with("[+]") || l.starts_with("[-]")) {
        println!("{line}");
    }
    let nodes = Api::<Node>::all(client.clone()).list(&ListParams::default()).await?;
    let pods = Api::<Pod>::all(client).list(&ListParams::default()).await?;
    let mut ready = has_space && !verbose.contains("[-]");
    for node in &nodes.items {
        let name = node.metadata.name.as_deref().unwrap_or_default();
        let on_it = |p: &&Pod| p.spec.as_ref().and_then(|s| s.node_name.as_deref()) == Some(name);
        let running = pods.items.iter().filter(on_it).count();
        let state = if is_ready(node) { "Ready" } else { "NotReady" };
        ready &= is_ready(node);
        println!("node        {name}  {state}  {running} pods");
    }
    if ready { Ok(()) } else { bail!("not ready") }
}
