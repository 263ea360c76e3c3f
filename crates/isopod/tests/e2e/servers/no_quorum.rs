//! Servers that start without a quorum, or after their cluster was restored without them.

use super::{Server, TIMEOUT, three_servers};
use crate::{BUSYBOX, sandbox};
use anyhow::{Context, Result, ensure};
use isopod_testkit::{Cluster, busybox, run, run_ok, until};

const ADDRESS: &str = "192.168.77.240";

/// Starts a pod on the server that answers HTTP requests with its name.
fn start_web(through: &Server, on: &Server, name: &str) -> Result<()> {
    let spec = serde_json::json!({"spec": {"nodeName": on.name, "terminationGracePeriodSeconds": 0}});
    let (image, overrides) = (format!("--image={BUSYBOX}"), format!("--overrides={spec}"));
    let script = format!("echo {name} >/tmp/index.html; exec httpd -f -p 80 -h /tmp");
    until("the pod is created", TIMEOUT, || {
        through.kubectl(&["run", name, &image, &overrides, "--", "sh", "-c", &script])
    })?;
    let ready = ["wait", "--for=condition=Ready", "--timeout=4s", &format!("pod/{name}")];
    until("the pod is Ready", TIMEOUT, || through.kubectl(&ready)).map(drop)
}

fn wait_for_site(cluster: &Cluster) -> Result<()> {
    until("the Ingress answers", TIMEOUT, || {
        let mut wget = cluster.host.command("busybox");
        let page =
            run_ok(wget.args(["timeout", "2", "busybox", "wget", "-qO-", &format!("http://{ADDRESS}/")]))?;
        ensure!(page.trim() == "web", "{page}");
        Ok(())
    })
}

fn cut_store(server: &Server) -> Result<()> {
    let rules = "add table ip cut; add chain ip cut in { type filter hook input priority 0; }; \
                 add rule ip cut in tcp dport 2380 drop; add rule ip cut in tcp sport 2380 drop";
    run_ok(server.host.command("nft").arg(rules)).map(drop)
}

#[test]
fn a_server_that_starts_without_a_quorum_carries_traffic_and_starts_no_deleted_pod() -> Result<()> {
    sandbox!();
    let pool = format!("--load-balancer-pool={ADDRESS}-{ADDRESS}");
    let (cluster, [mut first, mut second, mut third]) = three_servers(&[&pool], None)?;
    let image = busybox(BUSYBOX)?.write(cluster.directory.path())?;
    for server in [&first, &second] {
        run_ok(server.isopod("image").arg("import").arg(&image))?;
    }
    start_web(&first, &second, "web")?;
    start_web(&first, &first, "deleted")?;
    first.kubectl(&["expose", "pod", "web", "--port=80"])?;
    first.kubectl(&["create", "ingress", "web", "--class=isopod", "--default-backend=web:80"])?;
    wait_for_site(&cluster)?;
    let service = first.kubectl(&["get", "service", "web", "-ojsonpath={.spec.clusterIP}"])?;
    let cidr = first.kubectl(&["get", "node", first.name, "-ojsonpath={.spec.podCIDR}"])?;

    // As after a reboot, the first server has no containers and no rules.
    first.terminate()?;
    run_ok(&mut first.isopod("down"))?;
    until("the pod is deleted", TIMEOUT, || second.kubectl(&["delete", "pod", "deleted", "--force"]))?;
    second.kill();
    third.kill();
    let logged = std::fs::read_to_string(first.directory.join("log"))?.len();
    first.launch(&[&pool])?;
    wait_for_site(&cluster)?;
    let lookup = ["nslookup", "-type=a", "web.default.svc.cluster.local.", &cidr.replace(".0/24", ".1")];
    until("DNS answers", TIMEOUT, || {
        let answer = run_ok(first.host.command("busybox").args(["timeout", "2", "busybox"]).args(lookup))?;
        ensure!(answer.contains(&service), "{answer}");
        Ok(())
    })?;
    ensure!(first.kubectl(&["get", "pod", "deleted"]).is_err(), "the API serves stale objects");
    let log = std::fs::read_to_string(first.directory.join("log"))?;
    ensure!(
        !log[logged..].contains("default/deleted"),
        "the kubelet knows a deleted pod: {}",
        &log[logged..]
    );

    second.launch(&[&pool])?;
    third.launch(&[&pool])?;
    first.wait_ready()?;
    start_web(&first, &first, "with-quorum")?;

    first.terminate()?;
    cut_store(&first)?;
    first.launch(&[&pool])?;
    start_web(&second, &first, "through-another-server")?;
    first.terminate()
}

#[test]
fn a_majority_from_before_a_restore_forms_no_second_cluster_unnoticed() -> Result<()> {
    sandbox!();
    let flags = ["--disable-agent"];
    let (cluster, [mut first, mut second, mut third]) = three_servers(&flags, None)?;
    let saved = run_ok(first.isopod("snapshot").arg("save"))?;
    // The others keep their quorum, as on the far side of a partition.
    cluster.lan.set_connected(&first.host, false)?;
    first.kill();
    run_ok(first.isopod("snapshot").arg("restore").arg(saved.lines().next().context("a name")?))?;
    first.launch(&flags)?;
    first.wait_for_write("restored")?;
    cluster.lan.set_connected(&first.host, true)?;
    second.wait_for_members("node-1=restored node-2=healthy node-3=healthy")?;
    let status = run(second.isopod("status").arg("--timeout-seconds=20"), None)?;
    ensure!(!status.ok && status.out.contains("node-1 was restored from a snapshot"), "{}", status.out);
    second.wait_for_write("still-running")?;

    second.kill();
    third.kill();
    second.launch(&flags)?;
    third.launch(&flags)?;
    for server in [&mut second, &mut third] {
        let said = server.wait_for_exit()?;
        ensure!(said.contains("was restored from a snapshot") && said.contains("isopod rejoin"), "{said}");
    }
    first.wait_for_write("the-only-cluster")
}
