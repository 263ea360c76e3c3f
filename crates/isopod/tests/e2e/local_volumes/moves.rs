//! `isopod volume move`.

use super::{AGENT, Fixture, TIMEOUT, directories};
use crate::{BUSYBOX, sandbox};
use anyhow::{Context, Result, ensure};
use isopod_testkit::until;
use serde_json::json;
use std::process::Stdio;

const POD: &str = "shop/db-0";

fn await_phase(it: &Fixture, phases: &[&str]) -> Result<()> {
    until("the move gets further", TIMEOUT, || {
        let record = it.kubectl(r"get pv -o jsonpath={.items[0].metadata.annotations.isopod\.io/move}")?;
        ensure!(phases.iter().any(|phase| record.contains(&format!("\"phase\":\"{phase}\""))), "{record}");
        Ok(())
    })
}

#[test]
fn killing_either_node_during_the_switch_leaves_one_whole_copy_in_use() -> Result<()> {
    sandbox!();
    let mut it = Fixture::new()?;
    let mut agent = it.agent()?;
    // The pod stops only once it may, which holds the move in the middle of its switch.
    it.start("shop", "db", &it.server, |spec| {
        let script = "trap 'until rm /data/go; do sleep 0.1; done; echo last >> /data/log; exit' TERM; sleep 3600 & wait";
        spec["template"]["spec"]["containers"][0]["command"][2] = script.into();
        spec["template"]["spec"]["terminationGracePeriodSeconds"] = 600.into();
    })?;
    it.exec(POD, super::FILL)?;
    let files = it.exec(POD, super::DESCRIBE)?;
    let [volume] = &directories(&it.cluster.data_dir())[..] else { anyhow::bail!("not one volume") };
    let go = it.cluster.data_dir().join("kubelet/local-volumes").join(volume).join("go");
    let (line, mut stops) = (format!("volume move shop/data-db-0 --to {AGENT}"), 0);
    let mut check = |it: &Fixture, agent_dir: &std::path::Path, node: &str| -> Result<()> {
        stops += 1;
        until("a new pod has what the last one wrote", TIMEOUT, || {
            ensure!(it.exec(POD, "cat /data/log")?.lines().count() == stops && it.node_of(POD)? == node);
            Ok(())
        })?;
        it.verify(POD, &files)?;
        let all = [directories(&it.cluster.data_dir()), directories(agent_dir)].concat();
        ensure!(all == [volume.as_str()], "{all:?}");
        Ok(())
    };

    let command = it.command(&line).stderr(Stdio::piped()).spawn()?;
    await_phase(&it, &["Switching"])?;
    agent.kill();
    std::fs::write(&go, "")?;
    let said = String::from_utf8(command.wait_with_output()?.stderr)?;
    ensure!(said.contains(&format!("it stays on {}", it.server)), "{said}");
    until("the pod runs while the other node is down", TIMEOUT, || {
        it.exec(POD, "test -e /data/log -a ! -e /data/go")
    })?;
    agent.launch(&[])?;
    await_phase(&it, &["Failed"])?;
    check(&it, &agent.directory.join("data"), &it.server)?;

    until("the agent is back", TIMEOUT, || it.kubectl(&format!("wait node {AGENT} --for=condition=Ready")))?;
    let mut command = it.command(&line).spawn()?;
    await_phase(&it, &["Switching"])?;
    until("the pod is deleted", TIMEOUT, || {
        let time = it.kubectl("get pod -n shop db-0 -o jsonpath={.metadata.deletionTimestamp}")?;
        (!time.is_empty()).then_some(()).context("not yet")
    })?;
    it.cluster.kill()?;
    command.kill().and_then(|()| command.wait())?;
    it.cluster.launch()?;
    it.cluster.wait_ready()?;
    await_phase(&it, &["Failed"])?;
    std::fs::write(&go, "")?;
    check(&it, &agent.directory.join("data"), &it.server)?;

    std::fs::write(&go, "")?;
    it.must(&line)?;
    check(&it, &agent.directory.join("data"), AGENT)?;

    // As if a snapshot from the middle of the move were restored, while the old node still has its copy.
    std::fs::create_dir(go.parent().context("no parent")?)?;
    let record = json!({"from": it.server, "to": AGENT, "phase": "Switching"}).to_string();
    let host = json!({"key": "kubernetes.io/hostname", "operator": "In", "values": [it.server]});
    let patch = json!({"metadata": {"annotations": {"isopod.io/move": record}},
        "spec": {"nodeAffinity": {"required": {"nodeSelectorTerms": [{"matchExpressions": [host]}]}}}});
    it.cluster.kubectl(&["patch", "pv", volume, "--type=merge", "-p", &patch.to_string()])?;
    it.cluster.kill()?;
    it.cluster.launch()?;
    it.cluster.wait_ready()?;
    await_phase(&it, &["Failed"])?;
    it.verify(POD, &files).context("the newer copy was removed")?;
    it.exec(POD, ": > /data/go").map(drop)
}

#[test]
fn a_move_is_refused_unless_its_pods_can_run_on_the_other_node() -> Result<()> {
    sandbox!();
    let mut it = Fixture::new()?;
    let claim = json!({"apiVersion": "v1", "kind": "PersistentVolumeClaim", "metadata": {"name": "data"},
        "spec": {"accessModes": ["ReadWriteOnce"], "resources": {"requests": {"storage": "1Gi"}}}});
    let pod = json!({"apiVersion": "v1", "kind": "Pod", "metadata": {"name": "bare"}, "spec": {
        "terminationGracePeriodSeconds": 1,
        "containers": [{"name": "main", "image": BUSYBOX, "command": ["sleep", "3600"],
            "volumeMounts": [{"name": "data", "mountPath": "/data"}]}],
        "volumes": [{"name": "data", "persistentVolumeClaim": {"claimName": "data"}}]}});
    it.cluster.apply(&json!({"apiVersion": "v1", "kind": "List", "items": [claim, pod]}).to_string())?;
    it.exec("default/bare", super::FILL)?;
    let (files, _agent) = (it.exec("default/bare", super::DESCRIBE)?, it.agent()?);

    it.refuses("volume move other --to agent-1", "default/other is not a bound claim")?;
    it.refuses("volume move data --to nowhere", "there is no node nowhere")?;
    it.refuses("volume move data --to agent-1", "pod bare has no controller")?;
    it.kubectl("taint node agent-1 special:NoSchedule")?;
    it.refuses("volume move data --to agent-1 --force", "untolerated taint")?;
    it.kubectl("create quota cpu --hard=requests.cpu=1")?;
    until("the quota is in force", TIMEOUT, || {
        it.refuses("volume move data --to agent-1 --force", "must specify requests.cpu")
    })?;
    it.kubectl("delete quota cpu")?;
    it.kubectl("create quota pods --hard=pods=1")?;
    it.kubectl("taint node agent-1 special-")?;
    until("the move is accepted", TIMEOUT, || it.must(&format!("volume move --from {} --force", it.server)))?;
    ensure!(it.node_of("default/bare")? == AGENT && directories(&it.cluster.data_dir()).is_empty());
    it.verify("default/bare", &files)
}

#[test]
fn the_volumes_of_a_workload_without_pods_move_together_past_a_stale_copy() -> Result<()> {
    sandbox!();
    let mut it = Fixture::new()?;
    let agent = it.agent()?;
    it.start("shop", "db", &it.server, |spec| {
        let mut wal = spec["volumeClaimTemplates"][0].clone();
        wal["metadata"]["name"] = "wal".into();
        spec["volumeClaimTemplates"] = json!([spec["volumeClaimTemplates"][0], wal]);
    })?;
    it.exec(POD, super::FILL)?;
    let files = it.exec(POD, super::DESCRIBE)?;
    it.kubectl("scale -n shop statefulset/db --replicas=0")?;
    it.kubectl("wait -n shop pod/db-0 --for=delete --timeout=120s")?;
    let line = format!("volume move shop/data-db-0 --to {AGENT}");
    it.kubectl("set resources -n shop statefulset/db --limits cpu=999")?;
    it.refuses(&line, "pod db-0 cannot run on agent-1: Insufficient cpu")?;
    it.kubectl("set resources -n shop statefulset/db --limits cpu=0")?;

    let volume = it.kubectl("get pvc -n shop data-db-0 -o jsonpath={.spec.volumeName}")?;
    std::fs::create_dir_all(agent.directory.join("data/kubelet/local-volumes").join(volume).join("stale"))?;
    let said = it.must(&line)?;
    ensure!(said.contains("had an unused copy") && said.contains("shop/wal-db-0"), "{said}");
    it.kubectl("scale -n shop statefulset/db --replicas=1")?;
    it.verify(POD, &files)?;
    ensure!(it.node_of(POD)? == AGENT);
    Ok(())
}
