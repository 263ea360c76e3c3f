//! A server and an agent that are started as k3s's are.

use crate::addons::{wait_for_output, wait_for_status};
use crate::{BUSYBOX, binary, sandbox};
use anyhow::{Result, ensure};
use isopod_testkit::{Agent, Cluster, ClusterOptions, busybox, eventually, run, until};
use std::os::unix::fs::MetadataExt;
use std::time::Duration;

const MINUTE: Duration = Duration::from_secs(60);
const SECRET: &str = "the first secret of this cluster";
const CONFIG: &str = "
write-kubeconfig-mode: 0640
write-kubeconfig-group: 4321
disable: [traefik, servicelb, local-storage]
node-label: tier=edge
node-taint: ['dedicated=edge:PreferNoSchedule']
service-cidr: 10.96.0.0/16
cluster-dns: 10.96.0.53
secrets-encryption: true
kubelet-arg: [max-pods=17, kube-reserved=cpu=100m]
kube-apiserver-arg: [service-node-port-range=8000-8000, anonymous-auth=false, profiling=false]
";

#[test]
fn the_flags_of_k3s_take_effect() -> Result<()> {
    sandbox!();
    let mut cluster = Cluster::prepare(binary(), &ClusterOptions::default())?;
    let [config, kubeconfig] = ["config.yaml", "k3s.yaml"].map(|name| cluster.directory.path().join(name));
    std::fs::write(&config, CONFIG)?;
    std::fs::create_dir_all(cluster.data_dir().join("manifests"))?;
    std::os::unix::fs::symlink(&kubeconfig, cluster.kubeconfig())?;
    std::fs::write(
        cluster.data_dir().join("manifests/map.yaml"),
        "{apiVersion: v1, kind: ConfigMap, metadata: {name: a}}",
    )?;
    let [config, path] = [&config, &kubeconfig].map(|path| path.to_string_lossy().into_owned());
    let flags =
        ["-c", &config, "-o", &path, "-t", SECRET, "--node-name=node-1", "--pause-image=p", "--no-context"];
    let up = run(&mut cluster.isopod_command(&["up"], &flags), None)?;
    ensure!(up.ok && up.err.contains("--pause-image has no effect"), "{up:?}");

    let file = std::fs::metadata(&kubeconfig)?;
    ensure!((file.mode() & 0o777, file.gid()) == (0o640, 4321), "{file:?}");
    let node = "jsonpath={.metadata.labels.tier} {.spec.taints[?(@.key==\"dedicated\")].value} {.status.capacity.pods}";
    ensure!(cluster.kubectl(&["get", "node", "node-1", "-o", node])? == "edge edge 17");
    ensure!(
        cluster
            .kubectl(&["get", "node", "node-1", "-o", "jsonpath={.status.allocatable.cpu}"])?
            .ends_with("900m")
    );
    let port = "jsonpath={.spec.ports[0].nodePort}";
    ensure!(
        cluster.kubectl(&["create", "service", "loadbalancer", "web", "--tcp=80", "-o", port])? == "8000"
    );
    eventually("DNS has its address", MINUTE, || {
        cluster
            .kubectl(&["-n", "kube-system", "get", "service", "kube-dns"])
            .is_ok_and(|row| row.contains("10.96.0.53"))
    })?;
    let server = format!("https://{}:6443", cluster.host.address);
    let anonymous = run(
        cluster.host.command("curl").args(["-sk", "--noproxy", "*", &format!("{server}/version")]),
        None,
    )?;
    ensure!(anonymous.out.contains("Unauthorized"), "{anonymous:?}");
    wait_for_status(&cluster, "move other kinds (map.yaml) to addons/")?;
    eventually("the kubelet points to add-ons", MINUTE, || {
        let events = cluster.kubectl(&["get", "events", "--field-selector=reason=InvalidManifest"]);
        events.is_ok_and(|events| events.contains("addons"))
    })?;

    // The secret is not sent to a server that cannot prove that it has it.
    let (host, image) = (cluster.lan.host()?, busybox(BUSYBOX)?.write(cluster.directory.path())?);
    let mut agent = Agent::new(&cluster, host, "node-2", &image)?;
    let refused =
        run(agent.isopod("agent").args(["-s", &server, "-t", "the secret of another cluster"]), None)?;
    ensure!(!refused.ok && refused.err.contains("the server does not know this secret"), "{refused:?}");
    agent.launch(&[
        "-s",
        &server,
        "-t",
        SECRET,
        "--node-name=node-2",
        "--node-label",
        "tier=far",
        "--kubelet-arg",
        "max-pods=9",
    ])?;
    eventually("the agent has registered", MINUTE, || {
        cluster.kubectl(&["get", "node", "node-2", "-o", node]).is_ok_and(|found| found == "far  9")
    })?;

    ensure!(cluster.kubectl(&["get", "ingressclass,storageclass", "-o", "name"])?.is_empty());
    ensure!(cluster.kubectl(&["get", "service", "web"])?.contains("<pending>"));
    agent.kill();
    cluster.isopod(&["down"], &[]).map(drop)
}

#[test]
fn a_shared_secret_lasts_until_it_is_replaced() -> Result<()> {
    sandbox!();
    let mut cluster = Cluster::start(binary(), &ClusterOptions { flags: vec!["--disable-agent".into()] })?;
    let mut restart = |flag: &str, count: usize, gone: &str| {
        cluster.terminate()?;
        cluster.add_flag(flag);
        cluster.launch()?;
        until("the tokens are stored", MINUTE, || {
            let list = cluster.isopod(&["token"], &["list"])?;
            ensure!(list.matches("never").count() == count && !list.contains(gone), "{list}");
            Ok(list)
        })
    };
    let first = restart(&format!("--token={SECRET}"), 1, "servers")?;
    let first = first.lines().nth(1).unwrap_or_default();
    ensure!(restart("--agent-token=a secret for agents alone", 2, "servers")?.contains(first));
    restart("--token=the second secret of this cluster", 2, first).map(drop)
}

#[test]
fn flags_of_the_standalone_components_take_effect_in_a_server() -> Result<()> {
    sandbox!();
    let flags = [
        "--disable-agent",
        "--kube-apiserver-arg=external-hostname=api.example",
        "--kube-controller-manager-arg=node-cidr-mask-size=22",
        "--kube-controller-manager-arg=leader-elect-lease-duration=60s",
        "--kube-controller-manager-arg=bind-address=0.0.0.0",
        "--kube-scheduler-arg=secure-port=7259",
        "--etcd-arg=listen-metrics-urls=http://127.0.0.1:2381",
    ];
    let cluster = Cluster::start(binary(), &ClusterOptions { flags: flags.map(String::from).into() })?;
    cluster.apply("{apiVersion: v1, kind: Node, metadata: {name: far}}")?;
    cluster.kubectl(&["create", "deployment", "web", "--image=web"])?;
    for (line, want) in [
        ("get --raw /api", "api.example:6443"),
        ("get node far -o jsonpath={.spec.podCIDR}", "/22"),
        ("-n kube-system get lease kube-controller-manager -o jsonpath={.spec.leaseDurationSeconds}", "60"),
        ("get replicasets -o name", "web-"),
    ] {
        wait_for_output(&cluster, line, |found| found.contains(want))?;
    }
    let graph = format!(
        "https://{}:10257/debug/controllers/garbage-collector-controller/graph",
        cluster.host.address
    );
    let admin = ["crt", "key"].map(|extension| cluster.data_dir().join(format!("pki/admin.{extension}")));
    for (url, want) in [
        (graph.as_str(), "ReplicaSet.v1.apps/web-"),
        ("https://127.0.0.1:7259/metrics", "\nscheduler_"),
        ("http://127.0.0.1:2381/metrics", "\netcd_server_"),
    ] {
        until(url, MINUTE, || {
            let mut curl = cluster.host.command("curl");
            curl.args(["-sk", "--noproxy", "*", url, "--cert"]).arg(&admin[0]).arg("--key").arg(&admin[1]);
            let page = run(&mut curl, None)?;
            ensure!(page.out.contains(want), "{page:?}");
            Ok(())
        })?;
    }
    let anonymous = run(cluster.host.command("curl").args(["-sk", "--noproxy", "*", &graph]), None)?;
    ensure!(anonymous.ok && !anonymous.out.contains("digraph"), "{anonymous:?}");
    Ok(())
}
