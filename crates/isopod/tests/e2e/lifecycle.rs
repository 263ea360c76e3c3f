//! `isopod up`, `demo`, `status`, `down`, as a new user types them.

use crate::{BUSYBOX, binary, sandbox};
use anyhow::{Result, ensure};
use isopod_testkit::{Agent, Cluster, ClusterOptions, busybox, eventually, run, run_ok, until};
use std::path::{Path, PathBuf};
use std::time::Duration;

fn contains(text: &str, wanted: &str) -> Result<()> {
    ensure!(text.contains(wanted), "expected {wanted:?} in\n{text}");
    Ok(())
}

#[test]
fn up_demo_status_and_down_work_and_a_purge_leaves_nothing() -> Result<()> {
    sandbox!();
    let cluster = Cluster::prepare(binary(), &ClusterOptions::default())?;
    let up = || cluster.isopod(&["up"], &["--node-name", "node-1"]);
    let first = up()?;
    for step in
        ["machine checked", "server started", "API server is ready", "node is Ready", "context \"isopod\""]
    {
        contains(&first, step)?;
    }
    contains(&up()?, "server is already running")?;
    let context = std::fs::read_to_string(cluster.directory.path().join(".kube/config"))?;
    contains(&context, "current-context: isopod")?;
    contains(&cluster.isopod(&["demo"], &[])?, "requests to the Service's cluster IP")?;
    let status = until("it is healthy", Duration::from_secs(60), || {
        cluster.isopod(&["status"], &["--verbose", "--timeout-seconds=30"])
    })?;
    for wanted in ["server      pid", "v1.36", "[+]etcd ok", "node-1  Ready"] {
        contains(&status, wanted)?;
    }
    contains(&cluster.isopod(&["image"], &["list"])?, "isopod.local/demo:v1")?;
    contains(&cluster.isopod(&["check"], &[])?, "ok       ")?;
    // Stopped and started again, everything comes back, and nothing is said to be wrong.
    contains(&cluster.isopod(&["down"], &[])?, "server stopped")?;
    let again = run(&mut cluster.isopod_command(&["up"], &["--node-name", "node-1"]), None)?;
    ensure!(again.ok && again.err.is_empty(), "{again:?}");
    // The context is good as it was written, also with new certificates.
    cluster.isopod(&["certificate"], &["renew"])?;
    let mut kubectl = cluster.kubectl_command(&["--context=isopod", "get", "nodes"]);
    contains(&run_ok(kubectl.env("KUBECONFIG", cluster.directory.path().join(".kube/config")))?, "node-1")?;
    cluster.kubectl(&["rollout", "status", "deployment/isopod-demo", "--timeout=60s"])?;
    contains(&cluster.isopod(&["demo"], &["--delete"])?, "demo deleted")?;
    ensure!(!node_cgroups().is_empty(), "the test does not see the node's cgroups");
    cluster.isopod(&["down", "--purge"], &[])?;
    nothing_is_left(&cluster)
}

#[test]
fn up_applies_new_flags_to_a_running_server_or_refuses_them() -> Result<()> {
    sandbox!();
    let mut cluster = Cluster::start(binary(), &ClusterOptions::default())?;
    let up = |cluster: &Cluster, flag: &str| run(&mut cluster.isopod_command(&["up"], &[flag]), None);
    // Whatever supervises this server would start it with its own flags again.
    let refused = up(&cluster, "--max-pods=7")?;
    ensure!(!refused.ok && refused.err.contains("--max-pods was not applied"), "{refused:?}");
    cluster.terminate()?;

    cluster.isopod(&["up"], &[])?;
    let has_seven = ["wait", "node/node-1", "--for=jsonpath={.status.capacity.pods}=7", "--timeout=60s"];
    contains(&cluster.isopod(&["up"], &["--max-pods=7"])?, "restarting the server to apply --max-pods")?;
    cluster.kubectl(&has_seven)?;
    contains(&cluster.isopod(&["up"], &["--max-pods=7"])?, "server is already running")?;

    let file = cluster.directory.path().join("config.yaml");
    let config = format!("--config={}", file.display());
    for text in ["tls-min-version: VersionTLS13\n", "# No key is left.\n"] {
        std::fs::write(&file, text)?;
        contains(&cluster.isopod(&["up"], &[&config])?, "restarting the server to apply")?;
    }
    let drop_in = file.with_extension("yaml.d").join("tls.yaml");
    std::fs::create_dir(file.with_extension("yaml.d"))?;
    std::fs::write(&drop_in, "tls-min-version: VersionTLS13\n")?;
    contains(&cluster.isopod(&["up"], &[])?, "restarting the server to apply")?;
    std::fs::remove_file(&drop_in)?;
    contains(&cluster.isopod(&["up"], &[])?, "restarting the server to apply")?;
    contains(&cluster.isopod(&["up"], &[])?, "server is already running")?;

    let failed = up(&cluster, "--kubernetes-version=1.34")?;
    ensure!(!failed.ok && failed.err.contains("starting with its previous flags again"), "{failed:?}");
    until("the server is back", Duration::from_secs(60), || cluster.kubectl(&has_seven)).map(drop)
}

#[test]
fn up_applies_a_changed_audit_policy_and_keeps_the_server_if_the_policy_is_invalid() -> Result<()> {
    sandbox!();
    let mut cluster = Cluster::start(binary(), &ClusterOptions::default())?;
    cluster.terminate()?;
    let [policy, log] = ["policy.yaml", "audit.log"].map(|name| cluster.directory.path().join(name));
    let set_level = |level: &str| {
        std::fs::write(
            &policy,
            format!("apiVersion: audit.k8s.io/v1\nkind: Policy\nrules:\n- level: {level}\n"),
        )
    };
    set_level("None")?;
    let flags = [("policy-file", &policy), ("log-path", &log)]
        .map(|(flag, file)| format!("--audit-{flag}={}", file.display()));
    let proxy = ("HTTPS_PROXY", "http://127.0.0.1:1");
    run_ok(cluster.isopod_command(&["up"], &flags.each_ref().map(String::as_str)).envs([proxy]))?;

    set_level("Most")?;
    let refused = run(&mut cluster.isopod_command(&["up"], &[]), None)?;
    ensure!(!refused.ok && refused.err.contains("rules[0].level"), "{refused:?}");
    cluster.kubectl(&["create", "configmap", "unrecorded"])?;

    set_level("Metadata")?;
    contains(&cluster.isopod(&["up"], &[])?, "restarting the server to apply --audit-policy-file")?;
    cluster.kubectl(&["create", "configmap", "audited"])?;
    until("the request is in the log", Duration::from_secs(60), || {
        contains(&std::fs::read_to_string(&log)?, "audited")
    })?;
    // The restart has kept the proxy.
    for (url, is_applied) in [(proxy.1, true), ("http://127.0.0.1:2", false)] {
        let again = run(cluster.isopod_command(&["up"], &[]).env(proxy.0, url), None)?;
        contains(&again.out, "server is already running")?;
        ensure!(again.err.contains("does not have the proxy variables") != is_applied, "{again:?}");
    }
    Ok(())
}

#[test]
fn up_starts_a_stopped_agent_as_an_agent() -> Result<()> {
    sandbox!();
    let mut cluster = Cluster::start(binary(), &ClusterOptions::default())?;
    let image = busybox(BUSYBOX)?.write(cluster.directory.path())?;
    let host = cluster.lan.host()?;
    let mut agent = Agent::new(&cluster, host, "node-2", &image)?;
    let token = cluster.isopod(&["token"], &["create", "--node"])?;
    let server = format!("--server=https://{}:6443", cluster.host.address);
    agent.launch(&[&server, "--token", token.trim(), "--node-name=node-2", "--max-pods=7"])?;
    let node = |path: &str| cluster.kubectl(&["get", "node", "node-2", "-o", &format!("jsonpath={path}")]);
    eventually("node-2 has joined", Duration::from_secs(60), || node("{.status}").is_ok())?;
    contains(&run_ok(&mut agent.isopod("down"))?, "agent stopped")?;

    for (subcommand, arguments, error) in [
        ("status", &[][..], "is stopped: start it with `isopod up`"),
        ("server", &[], "is the data directory of the agent \"node-2\""),
        ("token", &["list"], "is the data directory of the agent \"node-2\""),
        ("up", &["--node-name=other"], "this node has joined as node-2"),
        ("up", &["--cluster-init"], "--cluster-init is only valid for servers"),
    ] {
        let refused = run(agent.isopod(subcommand).args(arguments), None)?;
        ensure!(!refused.ok && refused.err.contains(error), "{subcommand}: {refused:?}");
    }
    let up = run_ok(agent.isopod("up").arg("--kubelet-port=10260"))?;
    contains(&up, "machine checked")?;
    contains(&up, "pod traffic checked")?;
    contains(&up, "agent started")?;
    contains(&up, "node node-2 is Ready")?;
    eventually("the agent has its old flag and the new one", Duration::from_secs(60), || {
        node("{.status.capacity.pods} {.status.daemonEndpoints.kubeletEndpoint.Port}")
            .is_ok_and(|s| s == "7 10260")
    })?;
    contains(&run_ok(&mut agent.isopod("up"))?, "agent is already running")?;

    let file = agent.directory.join("agent.yaml");
    std::fs::write(&file, "deleted-pod-log-retention: 1h\n")?;
    contains(&run_ok(agent.isopod("up").arg("--config").arg(&file))?, "agent started")?;
    std::fs::remove_file(&file)?;
    contains(&run(&mut agent.isopod("up"), None)?.err, "the file of --config, is missing")?;
    contains(&run_ok(&mut agent.isopod("down"))?, "agent stopped")?;
    for name in ["pki", "etcd"] {
        ensure!(!agent.directory.join("data").join(name).exists(), "a cluster was created");
    }
    Ok(())
}

#[test]
fn down_leaves_other_directories_alone() -> Result<()> {
    sandbox!();
    let cluster = crate::cluster()?;
    cluster.kubectl(&["run", "p", "--image", BUSYBOX, "--command", "--", "sleep", "1000"])?;
    cluster.kubectl(&["wait", "--for=condition=Ready", "pod/p", "--timeout=60s"])?;
    let other = cluster.directory.path().join("other");
    let down = || {
        let mut command = cluster.isopod_command(&["down"], &["--purge"]);
        run(command.arg("--data-dir").arg(&other), None)
    };
    contains(&down()?.out, "left alone")?;
    std::fs::create_dir_all(other.join("photos"))?;
    contains(&down()?.err, "is not a data directory of isopod")?;
    ensure!(other.join("photos").exists());
    contains(&run(&mut cluster.isopod_command(&["status"], &[]), None)?.out, "shims       1,")?;
    contains(&cluster.kubectl(&["exec", "p", "--", "echo", "alive"])?, "alive")
}

/// The cgroups of a node that exist, on cgroup v1 or v2.
fn node_cgroups() -> Vec<PathBuf> {
    let hierarchies = ["", "memory", "cpu", "pids"].map(|name| Path::new("/sys/fs/cgroup").join(name));
    let groups = hierarchies.iter().flat_map(|root| ["isopod", "kubepods"].map(|group| root.join(group)));
    groups.filter(|group| group.exists()).collect()
}

fn nothing_is_left(cluster: &Cluster) -> Result<()> {
    let directory = cluster.directory.path().to_string_lossy().into_owned();
    for name in ["data", "run"] {
        ensure!(!cluster.directory.path().join(name).exists(), "{name} is left");
    }
    let mounts = std::fs::read_to_string("/proc/self/mountinfo")?;
    ensure!(!mounts.contains(&directory), "mounts are left");
    let processes = run_ok(std::process::Command::new("ps").args(["-eo", "args"]))?;
    ensure!(
        !processes.lines().any(|l| l.contains(&directory) && !l.starts_with("ps")),
        "processes are left:\n{processes}"
    );
    let tables = run_ok(cluster.host.command("nft").args(["list", "tables"]))?;
    ensure!(!tables.contains("isopod"), "tables are left: {tables}");
    let links = run_ok(cluster.host.command("ip").args(["-br", "link"]))?;
    ensure!(!links.contains("isopod"), "links are left: {links}");
    ensure!(node_cgroups().is_empty(), "cgroups are left: {:?}", node_cgroups());
    let context = std::fs::read_to_string(cluster.directory.path().join(".kube/config"))?;
    ensure!(!context.contains("server: https"), "the context is left:\n{context}");
    Ok(())
}
