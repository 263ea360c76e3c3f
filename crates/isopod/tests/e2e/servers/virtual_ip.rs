//! `--api-vip`: the address moves when its holder is cut off, killed or stopped.

use super::{Server, TIMEOUT, three_servers};
use crate::sandbox;
use anyhow::{Context, Result, ensure};
use isopod_testkit::{Host, Process, eventually, run_ok, until};
use std::net::{IpAddr, SocketAddr};
use std::time::Instant;

fn ip(host: &Host, arguments: &[&str]) -> Result<String> {
    run_ok(host.command("ip").args(arguments))
}

fn holds(server: &Server, vip: IpAddr) -> bool {
    ip(&server.host, &["-o", "address", "show", "to", &vip.to_string()]).is_ok_and(|found| !found.is_empty())
}

/// Waits until exactly one server has the address, and a client reaches the API there with a verified certificate.
pub(super) fn holder(servers: &[Server], client: &Host, vip: IpAddr) -> Result<usize> {
    until("one server holds the address", TIMEOUT, || {
        let mut kubectl = client.command("kubectl");
        let directory = &servers[0].directory;
        kubectl.env("KUBECONFIG", directory.join("data/admin.kubeconfig")).env("HOME", directory);
        kubectl.arg(format!("--server=https://{}", SocketAddr::new(vip, 6443)));
        run_ok(kubectl.args(["--request-timeout=5s", "get", "--raw", "/api/v1/namespaces/default"]))?;
        let holders: Vec<usize> = (0..servers.len()).filter(|at| holds(&servers[*at], vip)).collect();
        ensure!(holders.len() == 1, "{holders:?}");
        Ok(holders[0])
    })
}

/// A watch whose client sends nothing after its request, not even a keep-alive probe.
fn quiet_watch(server: &Server, client: &Host, vip: IpAddr) -> Result<Process> {
    let (pki, log) = (server.directory.join("data/pki"), server.directory.join("watch"));
    let mut curl = client.command("curl");
    curl.args(["-sk", "--http1.1", "--no-keepalive", "--no-buffer"]);
    curl.arg("--cert").arg(pki.join("admin.crt")).arg("--key").arg(pki.join("admin.key"));
    curl.arg(format!("https://{}/api/v1/namespaces?watch=true", SocketAddr::new(vip, 6443)));
    let watch = Process::start_logged(&mut curl, &log)?;
    eventually("the watch has begun", TIMEOUT, || {
        std::fs::read_to_string(&log).is_ok_and(|events| events.contains("kube-system"))
    })?;
    Ok(watch)
}

/// Waits until the client's neighbour cache names another server. The client sends nothing meanwhile, so only an
/// announcement can do that.
fn announced(
    fault: &str,
    begin: Instant,
    servers: &[Server],
    old: usize,
    client: &Host,
    vip: IpAddr,
) -> Result<()> {
    let mut macs = Vec::new();
    for (_, server) in servers.iter().enumerate().filter(|(at, _)| *at != old) {
        let link = ip(&server.host, &["-brief", "link", "show", "eth0"])?;
        macs.push(link.split_whitespace().nth(2).context("a MAC address")?.to_owned());
    }
    eventually("another server announces the address", TIMEOUT, || {
        ip(client, &["neighbour", "show", &vip.to_string()])
            .is_ok_and(|entry| macs.iter().any(|mac| entry.contains(mac)))
    })?;
    println!("{vip} moved {:.2?} after its holder was {fault}", begin.elapsed());
    eventually("the previous holder lets go", TIMEOUT, || !holds(&servers[old], vip))
}

#[test]
fn an_ipv4_virtual_ip_fails_over_to_a_healthy_server() -> Result<()> {
    sandbox!();
    let vip: IpAddr = "192.168.77.100".parse()?;
    let flag = format!("--api-vip={vip}");
    let flags = [flag.as_str(), "--disable-agent"];
    // The second and third server join through the virtual IP.
    let (cluster, mut servers) = three_servers(&flags, Some(vip))?;
    let client = &cluster.host;

    let old = holder(&servers, client, vip)?;
    let host = servers[old].host.clone();
    let cut = "add table inet cut; add chain inet cut in { type filter hook input priority 0; policy drop; }; \
               add chain inet cut out { type filter hook output priority 0; policy drop; }";
    run_ok(host.command("nft").arg(cut))?;
    announced("cut off", Instant::now(), &servers, old, client, vip)?;
    run_ok(host.command("nft").arg("delete table inet cut"))?;
    servers[old].wait_ready()?;

    let old = holder(&servers, client, vip)?;
    servers[old].kill();
    announced("killed", Instant::now(), &servers, old, client, vip)?;
    let own = format!("--api-vip={}", servers[old].host.address);
    for (wrong, want) in [
        (own.as_str(), "this machine's own address"),
        ("--api-vip=192.168.200.1", "no subnet of this machine"),
        ("--bind-address=127.0.0.1", "listens only on 127.0.0.1"),
    ] {
        let said = servers[old].refused_start(&[&flags[..], &[wrong]].concat())?;
        ensure!(said.contains(want), "{said}");
    }
    servers[old].launch(&flags)?;
    servers[old].wait_ready()?;

    let old = holder(&servers, client, vip)?;
    let (mut watch, begin) = (quiet_watch(&servers[old], client, vip)?, Instant::now());
    servers[old].terminate()?;
    eventually("the client learns that its watch has ended", TIMEOUT, || !watch.is_running())?;
    ensure!(!holds(&servers[old], vip), "a server that has stopped still has the address");
    announced("stopped", begin, &servers, old, client, vip)?;
    holder(&servers, client, vip)?;

    // An address that another machine has is left to it.
    let taken = format!("--api-vip={}", client.address);
    servers[old].launch(&[&flags[..], &[taken.as_str()]].concat())?;
    eventually("the server reports the conflict", TIMEOUT, || {
        std::fs::read_to_string(servers[old].directory.join("log"))
            .is_ok_and(|log| log.contains("another machine uses this address"))
    })?;
    ensure!(!holds(&servers[old], client.address.into()), "the server took another machine's address");
    Ok(())
}

#[test]
fn an_ipv6_virtual_ip_is_announced_by_its_next_holder() -> Result<()> {
    sandbox!();
    let vip: IpAddr = "fd77::100".parse()?;
    let flag = format!("--api-vip={vip}");
    let (cluster, mut servers) = three_servers(&[&flag, "--disable-agent", "--bind-address=::"], Some(vip))?;
    let old = holder(&servers, &cluster.host, vip)?;
    servers[old].kill();
    announced("killed", Instant::now(), &servers, old, &cluster.host, vip)?;
    holder(&servers, &cluster.host, vip).map(drop)
}
