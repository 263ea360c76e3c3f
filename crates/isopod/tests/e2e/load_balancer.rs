//! `--load-balancer-pool`, as a client on the nodes' link sees it.

use crate::{BUSYBOX, cluster_with, sandbox};
use anyhow::{Result, ensure};
use isopod_testkit::{Agent, Cluster, Host, busybox, run_ok, until};
use std::time::{Duration, Instant};

const MINUTE: Duration = Duration::from_secs(60);
const AGENTS: [&str; 2] = ["node-2", "node-3"];
/// The Service whose policy is `Local`, so that the node that answers is the one that announces.
const LOCAL: [&str; 2] = ["192.168.77.100:443", "[fd77::100]:443"];

/// Asks until a node other than `except` answers, and returns its place in [`AGENTS`].
fn served_by(client: &Host, address: &str, except: Option<usize>) -> Result<usize> {
    until(&format!("{address} is served"), MINUTE, || {
        let node =
            run_ok(client.command("curl").args(["-sf", "--max-time", "0.3", &format!("http://{address}/")]))?;
        let found = AGENTS.iter().position(|name| *name == node).filter(|found| Some(*found) != except);
        found.ok_or_else(|| anyhow::anyhow!("{node} answers"))
    })
}

fn wait_for_address(cluster: &Cluster, object: &str, address: &str) -> Result<()> {
    let wanted = format!("--for=jsonpath={{.status.loadBalancer.ingress[0].ip}}={address}");
    cluster.kubectl(&["wait", object, &wanted, "--timeout=60s"]).map(drop)
}

#[test]
fn pool_addresses_serve_the_same_port_and_fail_over_even_without_the_api() -> Result<()> {
    sandbox!();
    let mut cluster = cluster_with(&[
        "--cluster-cidr=10.42.0.0/16,fd42::/48",
        "--service-cluster-ip-range=10.43.0.0/16,fd43::/108",
        "--load-balancer-pool=192.168.77.100-192.168.77.110,fd77::100/124",
    ])?;
    let (client, hosts) = (cluster.lan.host()?, [cluster.lan.host()?, cluster.lan.host()?]);
    let image = busybox(BUSYBOX)?.write(cluster.directory.path())?;
    let join = |at: usize| Agent::join(&cluster, hosts[at].clone(), AGENTS[at], &image);
    let _agents = [join(0)?, join(1)?];
    cluster.apply(&include_str!("manifests/pool.yaml").replace("BUSYBOX", BUSYBOX))?;
    cluster.kubectl(&[
        "wait",
        "daemonset/site",
        "--for=jsonpath={.status.numberReady}=2",
        "--timeout=60s",
    ])?;
    wait_for_address(&cluster, "service/local", "192.168.77.100")?;
    // The nodes' own listeners are not at these addresses.
    for address in ["192.168.77.105:443", "192.168.77.105:10250"] {
        served_by(&client, address, None)?;
    }

    // Ingresses have one address for both ports, and a machine outside the cluster keeps its own.
    cluster.kubectl(&[
        "create",
        "ingress",
        "site",
        "--class=isopod",
        "--rule=/*=local:443",
        "--rule=site.test/*=local:443,tls",
    ])?;
    wait_for_address(&cluster, "ingress/site", "192.168.77.101")?;
    served_by(&client, "192.168.77.101:80", None)?;
    until("HTTPS is at the same address", MINUTE, || {
        run_ok(client.command("curl").args(["-skf", "--max-time", "3", "https://192.168.77.101/"]))
    })?;
    run_ok(client.command("ip").args(["address", "add", "192.168.77.102/24", "dev", "eth0"]))?;
    cluster.kubectl(&["create", "service", "loadbalancer", "taken", "--tcp=80"])?;
    wait_for_address(&cluster, "service/taken", "192.168.77.103")?;

    // A node that is excluded hands over.
    let old = served_by(&client, LOCAL[0], None)?;
    cluster.kubectl(&[
        "label",
        "node",
        AGENTS[old],
        "node.kubernetes.io/exclude-from-external-load-balancers=",
    ])?;
    served_by(&client, LOCAL[0], Some(old))?;
    cluster.kubectl(&[
        "label",
        "node",
        AGENTS[old],
        "node.kubernetes.io/exclude-from-external-load-balancers-",
    ])?;

    // A node's link gets another hardware address.
    for (host, mac) in hosts.iter().zip(["02:00:00:00:77:01", "02:00:00:00:77:02"]) {
        run_ok(host.command("ip").args(["link", "set", "eth0", "address", mac]))?;
    }
    for host in [&client, &cluster.host].into_iter().chain(&hosts) {
        run_ok(host.command("ip").args(["neighbour", "flush", "dev", "eth0"]))?;
    }
    served_by(&client, LOCAL[0], None)?;

    for (round, address) in [LOCAL[0], LOCAL[1], LOCAL[0]].into_iter().enumerate() {
        if round == 2 {
            cluster.kill()?;
        }
        let old = served_by(&client, address, None)?;
        cluster.lan.set_connected(&hosts[old], false)?;
        let begun = Instant::now();
        served_by(&client, address, Some(old))?;
        println!("{address} was served again {:.2?} after its node was cut off", begun.elapsed());
        cluster.lan.set_connected(&hosts[old], true)?;
    }
    Ok(())
}

#[test]
fn ingress_and_services_get_their_addresses_again_and_may_share_one() -> Result<()> {
    sandbox!();
    let mut cluster = cluster_with(&["--load-balancer-pool=192.168.77.100-192.168.77.110"])?;
    let kubectl = |cluster: &Cluster, line: &str| cluster.kubectl(&Vec::from_iter(line.split(' ')));
    let create = |cluster: &Cluster, name: &str, port: u16, address: &str| {
        kubectl(cluster, &format!("create service loadbalancer {name} --tcp={port}"))?;
        wait_for_address(cluster, &format!("service/{name}"), address)
    };
    let create_site = |cluster: &Cluster, address: &str| {
        kubectl(cluster, "create ingress site --class=isopod --rule=/*=web:80")?;
        wait_for_address(cluster, "ingress/site", address)
    };
    create_site(&cluster, "192.168.77.100")?;
    create(&cluster, "first", 53, "192.168.77.101")?;
    kubectl(&cluster, "delete ingress/site service/first")?;
    kubectl(&cluster, "-n=kube-system wait --for=delete service/ingress-80 --timeout=60s")?;
    cluster.terminate()?;
    cluster.launch()?;
    cluster.wait_ready()?;
    create(&cluster, "second", 54, "192.168.77.102")?;
    create(&cluster, "first", 53, "192.168.77.101")?;
    create_site(&cluster, "192.168.77.100")?;

    kubectl(&cluster, "annotate service first second metallb.io/allow-shared-ip=dns")?;
    kubectl(&cluster, "annotate service second metallb.io/loadBalancerIPs=192.168.77.101")?;
    wait_for_address(&cluster, "service/second", "192.168.77.101")?;

    // A pinned address stays with the ingress while there is no Ingress.
    kubectl(
        &cluster,
        "-n=kube-system annotate service ingress-80 metallb.io/loadBalancerIPs=192.168.77.110",
    )?;
    wait_for_address(&cluster, "ingress/site", "192.168.77.110")?;
    kubectl(&cluster, "delete ingress/site")?;
    until("the ingress no longer listens", MINUTE, || {
        let slices = kubectl(
            &cluster,
            "-n=kube-system get endpointslices -l=kubernetes.io/service-name=ingress-80 -o=name",
        )?;
        ensure!(slices.is_empty(), "{slices}");
        Ok(())
    })?;
    let address = "-n=kube-system get service ingress-80 -o=jsonpath={.status.loadBalancer.ingress[0].ip}";
    assert_eq!(kubectl(&cluster, address)?, "192.168.77.110");
    create_site(&cluster, "192.168.77.110")
}
