//! Nodes behind a host firewall, nodes whose nftables ruleset is flushed, and nodes without `nft`.
//!
//! The rules here are the defaults of Docker, ufw and firewalld in short. The VM tests run the real programs.

use crate::{BUSYBOX, binary, cluster_with, sandbox};
use anyhow::{Context, Result, ensure};
use isopod_testkit::{Agent, Cluster, ClusterOptions, Host, busybox, run, run_ok, until};
use std::io::Write;
use std::os::unix::fs::PermissionsExt;
use std::path::Path;
use std::process::Command;
use std::time::{Duration, Instant};

const MINUTE: Duration = Duration::from_secs(60);

/// Shell commands that start a firewall. `$PEER` is the other node, which may reach the API server and the kubelet.
const DOCKER_AND_UFW: &str = "for ipt in iptables-nft ip6tables-nft; do
    $ipt -N ufw-before-input; $ipt -A INPUT -j ufw-before-input
    $ipt -A ufw-before-input -i lo -j ACCEPT
    $ipt -A ufw-before-input -m conntrack --ctstate RELATED,ESTABLISHED -j ACCEPT
    $ipt -N ufw-not-local; $ipt -A ufw-not-local -m addrtype --dst-type LOCAL -j RETURN
    $ipt -A ufw-not-local -m addrtype --dst-type MULTICAST -j RETURN; $ipt -A ufw-not-local -j DROP
    $ipt -A ufw-before-input -j ufw-not-local
    $ipt -N ufw-user-input; $ipt -A ufw-before-input -j ufw-user-input
    $ipt -N DOCKER-USER; $ipt -A DOCKER-USER -j RETURN; $ipt -A FORWARD -j DOCKER-USER
done
ip6tables-nft -I ufw-before-input -p icmpv6 -j ACCEPT
iptables-nft -A ufw-before-input -s $PEER -p tcp -m multiport --dports 6443,10250 -j ACCEPT
for ipt in iptables-nft ip6tables-nft; do $ipt -P INPUT DROP; $ipt -P FORWARD DROP; done";

const LEGACY_REJECT: &str =
    "iptables-legacy -A INPUT -s $PEER -p tcp -m multiport --dports 6443,10250 -j ACCEPT
ip6tables-legacy -A INPUT -p icmpv6 -j ACCEPT
for ipt in iptables-legacy ip6tables-legacy; do
    $ipt -A INPUT -i lo -j ACCEPT; $ipt -A INPUT -m conntrack --ctstate RELATED,ESTABLISHED -j ACCEPT
    $ipt -A INPUT -j REJECT; $ipt -A FORWARD -j REJECT
done";

/// Running it again is a reload.
const FIREWALLD: &str = "nft -f - <<END
add table inet firewalld
delete table inet firewalld
table inet firewalld {
    chain filter_INPUT {
        type filter hook input priority 10
        ct state established,related accept; ct status dnat accept; iifname lo accept; meta l4proto icmpv6 accept
        ip saddr $PEER tcp dport { 6443, 10250 } accept
        reject with icmpx admin-prohibited
    }
    chain filter_FORWARD {
        type filter hook forward priority 10
        ct state established,related accept; ct status dnat accept
        reject with icmpx admin-prohibited
    }
}
END";

/// Prints the rules of all firewalls. It fails if iptables cannot read its own table.
const ALL_RULES: &str = "for ipt in iptables-nft ip6tables-nft iptables-legacy ip6tables-legacy; do $ipt -S; done; nft list chains";

fn shell(host: &Host, script: &str) -> Result<String> {
    run_ok(host.command("sh").args(["-ec", script]))
}

fn curl(host: &Host, url: &str) -> Result<()> {
    let page = run_ok(host.command("curl").args(["-sSf", "--max-time", "3", url])).context(url.to_owned())?;
    ensure!(page == "served\n", "{url}: {page}");
    Ok(())
}

/// Fails if a TCP connection is established.
fn is_closed(host: &Host, address: &str) -> Result<()> {
    let options = ["-s", "-o", "/dev/null", "--connect-timeout", "0.5", "-w", "%{num_connects}"];
    let finished = run(host.command("curl").args(options).arg(format!("http://{address}/")), None)?;
    ensure!(finished.out == "0", "{address} is open");
    Ok(())
}

/// Serves a page on port 9000 of a host until the sandbox ends.
fn serve(host: &Host) -> Result<()> {
    let listener = host.listen("0.0.0.0:9000")?;
    std::thread::spawn(move || {
        for mut stream in listener.incoming().flatten() {
            let _ = stream.write_all(b"served\n");
        }
    });
    Ok(())
}

/// Joins `node-2` on `host`, and runs the pods `web` and `near` on the server and `far` on the agent.
fn deploy(cluster: &Cluster, host: Host) -> Result<Agent> {
    let image = busybox(BUSYBOX)?.write(cluster.directory.path())?;
    let agent = Agent::join(cluster, host, "node-2", &image)?;
    let manifest = include_str!("manifests/firewall.yaml").replace("BUSYBOX", BUSYBOX);
    until("the agent registers", MINUTE, || cluster.kubectl(&["get", "node", "node-2"]))?;
    let near = manifest.split("---\n").nth(1).context("the client pod")?;
    let far = near.replace("name: near", "name: far").replace("node-1", "node-2");
    until("the pods are created", MINUTE, || cluster.apply(&format!("{manifest}---\n{far}")))?;
    cluster.kubectl(&["wait", "--for=condition=Ready", "pods", "--all", "--timeout=60s"])?;
    Ok(agent)
}

/// Waits until pods reach DNS, the API, the Service in all its families and `outside`, which reaches what is published.
fn everything_works(cluster: &Cluster, outside: &Host) -> Result<()> {
    let ips = cluster.kubectl(&["get", "service/web", "-o", "jsonpath={.spec.clusterIPs[*]}"])?;
    let script = format!(
        "nslookup -type=a web.default.svc.cluster.local
        echo | timeout 5 nc $KUBERNETES_SERVICE_HOST 443
        for ip in {ips}; do get $ip 80 / | grep served; done
        timeout 5 nc {} 9000 < /dev/null | grep served",
        outside.address
    );
    for pod in ["near", "far"] {
        until(pod, MINUTE, || cluster.kubectl(&["exec", pod, "--", "sh", "-exc", &script]))?;
    }
    for port in [30080, 8081, 80] {
        let url = format!("http://{}:{port}/", cluster.host.address);
        until("a published port answers", MINUTE, || curl(outside, &url))?;
    }
    Ok(())
}

fn wait_for_jumps(host: &Host, listing: &str, jump: &str, count: usize) -> Result<()> {
    until(listing, MINUTE, || {
        let rules = shell(host, listing)?;
        ensure!(rules.matches(jump).count() == count, "{rules}");
        Ok(())
    })
}

#[test]
fn pods_work_behind_firewalls_that_stay_closed() -> Result<()> {
    sandbox!();
    let mut cluster = cluster_with(&[
        "--cluster-cidr=10.42.0.0/16,fd42::/48",
        "--service-cluster-ip-range=10.43.0.0/16,fd43::/108",
    ])?;
    let (server, other, outside) = (cluster.host.clone(), cluster.lan.host()?, cluster.lan.host()?);
    let mut agent = deploy(&cluster, other.clone())?;
    serve(&outside)?;
    ensure!(!shell(&server, "nft list chains")?.contains("ISOPOD"), "a host without a firewall was changed");
    let web = cluster.kubectl(&["get", "pod/web", "-o", "jsonpath={.status.podIP}"])?;
    let service = cluster.kubectl(&["get", "service/web", "-o", "jsonpath={.spec.clusterIP}"])?;
    let start = |firewall: &str| {
        shell(&server, &format!("PEER={}\n{firewall}", other.address))?;
        shell(&other, &format!("PEER={}\n{firewall}", server.address))
    };

    // Each firewall starts after isopod, and stays while the next is added.
    for (firewall, listing, jump, count) in [
        (DOCKER_AND_UFW, "iptables-nft -S; ip6tables-nft -S", "-j ISOPOD-", 4),
        (LEGACY_REJECT, "iptables-legacy -S; ip6tables-legacy -S", "-j ISOPOD-", 4),
        (FIREWALLD, "nft list table inet firewalld", "jump ISOPOD-", 2),
        (FIREWALLD, "nft list table inet firewalld", "jump ISOPOD-", 2),
    ] {
        start(firewall)?;
        wait_for_jumps(&server, listing, jump, count)?;
        wait_for_jumps(&other, listing, jump, count)?;
        everything_works(&cluster, &outside)?;
        until("the other node reaches the pod", MINUTE, || curl(&other, &format!("http://{web}:8080/")))?;
        if firewall == DOCKER_AND_UFW {
            // A neighbour that routes the cluster's ranges to the node gets no further than before.
            shell(&outside, &format!("ip route add 10.42.0.0/15 via {}", server.address))?;
            let node = server.address;
            for address in [
                format!("{node}:6443"),
                "10.42.0.1:10250".into(),
                format!("{web}:8080"),
                format!("{service}:80"),
            ] {
                is_closed(&outside, &address)?;
            }
            shell(&outside, "ip route del 10.42.0.0/15")?;
        }
    }

    // What the administrator denies explicitly stays denied, although ufw's rules miss a connection after NAT.
    shell(&server, "iptables-nft -A ufw-user-input -p tcp -m multiport --dports 80,8081 -j DROP")?;
    wait_for_jumps(&server, "iptables-nft -S", "--ctorigdstport", 4)?;
    for port in [80, 8081] {
        is_closed(&outside, &format!("{}:{port}", server.address))?;
    }
    curl(&outside, &format!("http://{}:30080/", server.address))?;
    shell(&server, &format!("iptables-nft -I DOCKER-USER -d {web} -j REJECT"))?;
    is_closed(&outside, &format!("{}:30080", server.address))?;

    let remedy = "so allow each other node if you have not yet: ufw allow from NODE_IP";
    let token = run(&mut cluster.isopod_command(&["token"], &["create", "--node"]), None)?;
    ensure!(token.ok && token.err.contains(remedy), "{token:?}");
    ensure!(std::fs::read_to_string(cluster.log())?.matches(remedy).count() == 1, "{}", cluster.log_tail());

    agent.kill();
    run_ok(&mut agent.isopod("down"))?;
    let rules = shell(&other, ALL_RULES)?;
    ensure!(!rules.to_lowercase().contains("isopod") && rules.contains("-P FORWARD DROP"), "{rules}");

    cluster.terminate()?;
    ensure!(shell(&server, ALL_RULES)?.contains("ISOPOD-FORWARD"), "running pods were cut off");
    cluster.add_flag("--manage-firewall=false");
    cluster.launch()?;
    wait_for_jumps(&server, ALL_RULES, "ISOPOD-", 0)
}

fn write_script(path: &Path, line: &str) -> Result<()> {
    std::fs::write(path, format!("#!/bin/sh\n{line}\n"))?;
    Ok(std::fs::set_permissions(path, std::fs::Permissions::from_mode(0o755))?)
}

#[test]
fn nodes_need_no_nft_binary_and_restore_flushed_tables() -> Result<()> {
    sandbox!();
    let (directory, programs) = (tempfile::tempdir()?, tempfile::tempdir()?);
    let isopod = directory.path().join("isopod");
    write_script(
        &isopod,
        &format!("PATH={} exec '{}' \"$@\"", programs.path().display(), binary().display()),
    )?;
    let mut cluster = Cluster::start(&isopod, &ClusterOptions::default())?;
    cluster.import(&busybox(BUSYBOX)?.write(directory.path())?)?;
    let (server, distant, outside) = (cluster.host.clone(), cluster.lan.routed_host()?, cluster.lan.host()?);
    let _agent = deploy(&cluster, distant.clone())?;
    serve(&outside)?;
    let policy = |port: u16| {
        cluster.apply(&format!(
            "---\n{{apiVersion: networking.k8s.io/v1, kind: NetworkPolicy, metadata: {{name: web}}, spec: {{\
             podSelector: {{matchLabels: {{app: web}}}}, ingress: [{{ports: [{{port: {port}}}, {{port: 1}}]}}]}}}}"
        ))
    };
    policy(2)?;
    until("the policy is enforced", MINUTE, || {
        ensure!(shell(&server, "nft list table ip isopod-policy")?.contains("to-10."));
        is_closed(&outside, &format!("{}:8081", server.address))
    })?;
    policy(8080)?;
    let all_tables = || {
        let tables = shell(&server, "nft list tables")?;
        for name in
            ["ip isopod-net", "bridge isopod-net", "ip isopod-proxy", "ip isopod-policy", "ip isopod-overlay"]
        {
            ensure!(tables.contains(name), "{name} is not in {tables}");
        }
        Ok(())
    };
    until("all tables exist", MINUTE, all_tables)?;
    // Shorter than the periodic checks, which must not be what restores them.
    let limit = Duration::from_secs(20);
    for _ in 0..2 {
        shell(&server, "nft flush ruleset")?;
        let flushed = Instant::now();
        until("all tables are back", limit, all_tables)?;
        println!("all tables were back after {:?}", flushed.elapsed());
    }
    // The overlay's port is the administrator's to open.
    let firewall = FIREWALLD.replace("ip saddr $PEER", "udp dport 8472 accept; ip saddr $PEER");
    shell(&server, &format!("PEER={}\n{firewall}", distant.address))?;
    wait_for_jumps(&server, "nft list table inet firewalld", "jump ISOPOD-", 2)?;
    everything_works(&cluster, &outside)?;
    let web = cluster.kubectl(&["get", "pod/web", "-o", "jsonpath={.status.podIP}"])?;
    ensure!(shell(&server, "nft list map ip isopod-policy entering")?.contains(&web));
    shell(&server, "nft list ruleset | unshare --net nft -f -")?;

    let check = run(&mut cluster.isopod_command(&["check"], &[]), None)?.out;
    ensure!(
        check.contains("ok       nftables") && check.contains("ok       kube-proxy mode nftables"),
        "{check}"
    );
    let archive = directory.path().join("bundle.tar.gz");
    cluster.isopod(&["support-bundle"], &["-o", &archive.to_string_lossy()])?;
    let member =
        |name: &str| run_ok(Command::new("tar").args(["--wildcards", "-xzOf"]).arg(&archive).arg(name));
    let rules = member("*rules/nftables.txt")
        .map_err(|error| error.context(format!("errors.txt: {:?}", member("*errors.txt"))))?;
    ensure!(
        rules.contains("table ip isopod-proxy") && rules.contains(&format!(" : {web} . 8080")),
        "{rules}"
    );

    // An `nft` that could not list `numgen` in a key gets rules without it.
    cluster.terminate()?;
    write_script(&programs.path().join("nft"), "echo 'nftables v1.0.2 (Lester Gooch)'")?;
    cluster.launch()?;
    until("the rules suit the old nft", MINUTE, || {
        ensure!(shell(&server, "nft list chain ip isopod-proxy draw-tcp-4")?.contains("meta priority"));
        curl(&outside, &format!("http://{}:30080/", server.address))
    })?;

    std::fs::remove_file(programs.path().join("nft"))?;
    cluster.terminate()?;
    cluster.isopod(&["down", "--purge"], &[])?;
    let rules = shell(&server, "nft list ruleset")?;
    ensure!(!rules.to_lowercase().contains("isopod") && rules.contains("firewalld"), "{rules}");
    Ok(())
}
