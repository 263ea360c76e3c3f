//! Queries per CPU second of cluster DNS, beside Unbound and CoreDNS, under dnsperf.
//!
//! All three listen on the pod network's gateway of one node, so a query passes the same hooks of the kernel. They forward
//! to another Unbound on the benchmark's own network. `scripts/install-deps dns` installs the programs.

mod queries;

use crate::binary;
use crate::node::cpu_seconds;
use anyhow::{Context, Result, ensure};
use isopod_figures::{Table, Unit};
use isopod_testkit::{Cluster, ClusterOptions, Host, Process, run_ok, sleeper, until, upstream_node};
use queries::{CLUSTER_DOMAIN, EXTERNAL_DOMAIN, Query, Records};
use serde_json::json;
use std::net::{Ipv4Addr, SocketAddrV4};
use std::path::Path;
use std::process::Command;
use std::time::Duration;

const SERVICES: usize = 200;
const EXTERNAL_NAMES: u8 = 50;
const ROUNDS: usize = 3;
const TIMEOUT: Duration = Duration::from_secs(60);

/// What dnsperf does: the row's label, its arguments, and how often it sends the list of queries.
const LOADS: [(&str, &[&str], usize); 2] =
    [("100 queries in flight", &["-q", "100"], 100), ("5,000 queries a second", &["-Q", "5000"], 20)];

/// A server under test.
struct Nameserver {
    name: &'static str,
    at: SocketAddrV4,
    pid: u32,
}

/// A program below `target/tools`, with the libraries that were unpacked beside it.
fn tool(host: &Host, directory: &str, program: &str) -> Result<Command> {
    let directory = upstream_node::tools().join(directory).canonicalize();
    let directory = directory.with_context(|| format!("no {program}: run scripts/install-deps dns"))?;
    let mut command = host.command(&directory.join(program).to_string_lossy());
    command.env("LD_LIBRARY_PATH", directory.join(format!("usr/lib/{}-linux-gnu", std::env::consts::ARCH)));
    Ok(command)
}

/// One thread, which is its most efficient, and no DNSSEC validation, which the others lack.
fn unbound(
    host: &Host,
    file: &Path,
    at: SocketAddrV4,
    zone: &str,
    records: &Records,
    rest: &str,
) -> Result<Process> {
    let data: String =
        records.iter().map(|(name, ip)| format!("local-data: '{name}. 30 A {ip}'\n")).collect();
    let (ip, port) = (at.ip(), at.port());
    let config = format!(
        "server:\ninterface: {ip}@{port}\naccess-control: 0.0.0.0/0 allow\ndo-ip6: no\n\
         username: ''\nchroot: ''\ndirectory: ''\npidfile: ''\nuse-syslog: no\n\
         num-threads: 1\nmodule-config: iterator\ncache-max-ttl: 30\nlocal-zone: {zone}. static\n\
         local-data: '{zone}. 30 SOA ns.dns.{zone}. hostmaster.{zone}. 1 7200 1800 86400 30'\n{data}{rest}"
    );
    std::fs::write(file, config)?;
    let mut command = tool(host, "unbound", "usr/sbin/unbound")?;
    Process::start_logged(command.args(["-d", "-c"]).arg(file), &file.with_extension("log"))
}

/// kubeadm's Corefile, without the plugins that queries do not pass.
fn coredns(cluster: &Cluster, at: SocketAddrV4, upstream: Ipv4Addr) -> Result<Process> {
    let (ip, port, kubeconfig) = (at.ip(), at.port(), cluster.kubeconfig().display().to_string());
    let config = format!(
        ".:{port} {{\nbind {ip}\nerrors\nkubernetes {CLUSTER_DOMAIN} in-addr.arpa ip6.arpa {{\n\
         kubeconfig {kubeconfig}\npods insecure\nfallthrough in-addr.arpa ip6.arpa\nttl 30\n}}\n\
         prometheus 127.0.0.1:9154\nforward . {upstream}\ncache 30\nloadbalance\n}}\n"
    );
    let file = cluster.directory.path().join("Corefile");
    std::fs::write(&file, config)?;
    let mut command = tool(&cluster.host, "coredns", "bin/coredns")?;
    Process::start_logged(command.arg("-conf").arg(&file), &file.with_extension("log"))
}

fn create_services(cluster: &Cluster) -> Result<Records> {
    let service = |number| {
        let metadata = json!({"name": format!("web-{number}"), "labels": {"app": "web"}});
        json!({"apiVersion": "v1", "kind": "Service", "metadata": metadata, "spec": {"ports": [{"port": 80}]}})
    };
    cluster.apply(&sleeper::manifest((0..SERVICES).map(service)))?;
    let columns = "-o=custom-columns=:metadata.name,:spec.clusterIP";
    let listed = cluster.kubectl(&["get", "services", "-l=app=web", "--no-headers", columns])?;
    let record = |line: &str| {
        let (name, ip) = line.split_once(' ').context("a name and an address")?;
        Ok((format!("{name}.default.svc.{CLUSTER_DOMAIN}"), ip.trim().parse()?))
    };
    listed.lines().map(record).collect()
}

/// Sends the list in `file` `passes` times, and returns the server's queries per CPU second.
fn rate(
    host: &Host,
    server: &Nameserver,
    file: &Path,
    list: &[Query],
    flags: &[&str],
    passes: usize,
) -> Result<f64> {
    let mut dnsperf = tool(host, "dnsperf", "usr/bin/dnsperf")?;
    dnsperf.args(["-s", &server.at.ip().to_string(), "-p", &server.at.port().to_string()]);
    dnsperf.args(["-c", "8", "-n", &passes.to_string(), "-d"]).arg(file).args(flags);
    let before = cpu_seconds(server.pid)?;
    let report = run_ok(&mut dnsperf)?;
    let seconds = cpu_seconds(server.pid)? - before;
    let (all, found) = (list.len() * passes, list.iter().filter(|query| query.exists()).count() * passes);
    // These add up to all queries, so none was lost.
    for expected in [format!("NOERROR {found} "), format!("NXDOMAIN {} ", all - found)] {
        ensure!(report.contains(&expected), "{}: expected {expected}in {report}", server.name);
    }
    queries::check(host, server.at, list).context(server.name)?;
    Ok(all as f64 / seconds)
}

fn compare(cluster: &Cluster, servers: &[Nameserver], list: &[Query]) -> Result<()> {
    let (host, file) = (&cluster.host, cluster.directory.path().join("queries"));
    std::fs::write(&file, list.iter().map(|query| format!("{query}\n")).collect::<String>())?;
    for server in servers {
        until(&format!("{} answers", server.name), TIMEOUT, || queries::check(host, server.at, list))?;
    }
    for (label, flags, passes) in LOADS {
        let mut rates = vec![Vec::new(); servers.len()];
        // The servers take turns, so that a slow minute hits all.
        for _ in 0..ROUNDS {
            for (server, rates) in servers.iter().zip(&mut rates) {
                rates.push(rate(host, server, &file, list, flags, passes)?);
            }
        }
        rates.iter_mut().for_each(|rates| rates.sort_by(f64::total_cmp));
        let median = |index: usize| rates[index][ROUNDS / 2];
        let mut row = Table::Dns.row(format!("queries per CPU second, {label}"));
        for (index, server) in servers.iter().enumerate() {
            row = row.column(server.name, median(index), Unit::Count);
        }
        for (index, target) in [(1, 1.0), (2, 3.0)].into_iter().take(servers.len() - 1) {
            let title = format!("Ratio to {}", servers[index].name);
            row = row.column(&title, median(0) / median(index), Unit::Times).at_least(target);
        }
        row.report();
    }
    Ok(())
}

pub(crate) fn measure() -> Result<()> {
    let mut cluster = Cluster::prepare(binary(), &ClusterOptions::default())?;
    let (upstream, directory) = (cluster.lan.host()?, cluster.directory.path().to_owned());
    let external: Records = (0..EXTERNAL_NAMES)
        .map(|n| (format!("api-{n}.{EXTERNAL_DOMAIN}"), [198, 51, 100, n].into()))
        .collect();
    let at = SocketAddrV4::new(upstream.address, 53);
    let _upstream = unbound(&upstream, &directory.join("upstream.conf"), at, EXTERNAL_DOMAIN, &external, "")?;
    let resolv_conf = directory.join("resolv.conf");
    std::fs::write(&resolv_conf, format!("nameserver {}\n", upstream.address))?;
    cluster.add_flag(&format!("--kubelet-arg=resolv-conf={}", resolv_conf.display()));
    cluster.launch()?;
    cluster.wait_ready()?;
    let services = create_services(&cluster)?;
    let gateway: Ipv4Addr = until("cluster DNS is published", TIMEOUT, || {
        let (slices, address) =
            ("-l=kubernetes.io/service-name=kube-dns", "-o=jsonpath={.items[0].endpoints[0].addresses[0]}");
        Ok(cluster.kubectl(&["get", "endpointslices", "-n=kube-system", slices, address])?.trim().parse()?)
    })?;
    let [own, second, third] = [53, 5301, 5302].map(|port| SocketAddrV4::new(gateway, port));
    let forward = format!("forward-zone:\nname: .\nforward-addr: {}\n", upstream.address);
    let unbound =
        unbound(&cluster.host, &directory.join("unbound.conf"), second, CLUSTER_DOMAIN, &services, &forward)?;
    // conda-forge has it for no other architecture.
    let coredns =
        cfg!(target_arch = "x86_64").then(|| coredns(&cluster, third, upstream.address)).transpose()?;
    let mut servers = vec![
        Nameserver { name: "isopod", at: own, pid: cluster.pid()? },
        Nameserver { name: "Unbound", at: second, pid: unbound.id() },
    ];
    servers.extend(coredns.iter().map(|process| Nameserver {
        name: "CoreDNS",
        at: third,
        pid: process.id(),
    }));
    compare(&cluster, &servers, &queries::mix(&services, &external))
}
