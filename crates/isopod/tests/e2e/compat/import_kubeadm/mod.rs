//! `isopod import kubeadm` with a cluster that the real kubeadm, Kubernetes, etcd, containerd and Helm have written.

mod source;

use super::kubeadm::machine::{Machine, tool};
use crate::{binary, sandbox};
use anyhow::{Context, Result, ensure};
use isopod_testkit::{Lan, run, until};
use serde_json::Value;
use source::TIME_MAX;
use std::collections::BTreeMap;

const DATA: &str = "/var/lib/isopod";
/// The checksum of the names, owners, modes and contents of the source's files.
const CHECKSUM: &str = "tar --create --sort=name /etc/kubernetes /etc/encryption /var/lib/etcd /var/lib/local-path \
    /var/lib/containerd/*.bolt /var/lib/containerd/*.content /var/lib/kubelet/*.* 2>/dev/null | sha256sum";
/// Kinds that describe what is running at the moment.
const TRANSIENT: [&str; 7] =
    ["CertificateSigningRequest", "ComponentStatus", "EndpointSlice", "Endpoints", "Event", "Lease", "Node"];
/// Objects that each API server reconciles with those of its own version, by the start of their names.
const BUILT_IN: [&str; 2] =
    ["ClusterRole system:", "ConfigMap kube-system/extension-apiserver-authentication"];

/// All objects by `Kind namespace/name`, as the plan names them, without what only reports their state.
fn objects(machine: &Machine) -> Result<BTreeMap<String, Value>> {
    let list =
        machine.run("kubectl get -A -o json $(kubectl api-resources --verbs list -o name | paste -sd,)")?;
    let (mut list, mut objects): (Value, _) = (serde_json::from_str(&list)?, BTreeMap::new());
    for object in list["items"].as_array_mut().context("no list")? {
        let text = |pointer| object.pointer(pointer).and_then(Value::as_str).unwrap_or_default().to_owned();
        let (kind, path) =
            (text("/kind"), format!("{}/{}", text("/metadata/namespace"), text("/metadata/name")));
        let name = format!("{kind} {}", path.trim_start_matches('/'));
        let is_aggregated = object["aggregationRule"].is_object();
        if TRANSIENT.contains(&kind.as_str())
            || is_aggregated
            || BUILT_IN.iter().any(|own| name.starts_with(own))
        {
            continue;
        }
        if !object["status"].take().is_null() {
            object["metadata"]["resourceVersion"].take();
        }
        objects.insert(name, object.take());
    }
    Ok(objects)
}

/// Each object is what it was, unless the plan names it.
fn compare(before: &BTreeMap<String, Value>, after: &BTreeMap<String, Value>, plan: &str) -> Result<()> {
    ensure!(before.len() > 100, "only {} objects were listed", before.len());
    let mut differences = Vec::new();
    for (name, old) in before {
        let new = after.get(name);
        let is_as_planned =
            match ["remove", "edit"].map(|verb| plan.contains(&format!("    {verb} {name}\n"))) {
                [true, _] => new.is_none(),
                [_, true] => {
                    new.is_some_and(|new| new != old && new["metadata"]["uid"] == old["metadata"]["uid"])
                }
                _ => new == Some(old),
            };
        if !is_as_planned {
            differences.push(format!("{name}\n- {old}\n+ {}", new.unwrap_or(&Value::Null)));
        }
    }
    let is_rollout =
        |name: &&String| ["Pod ", "ReplicaSet ", "ControllerRevision "].iter().any(|k| name.starts_with(k));
    differences.extend(after.keys().filter(is_rollout).filter(|name| !before.contains_key(*name)).cloned());
    ensure!(differences.is_empty(), "{}", differences.join("\n"));
    Ok(())
}

/// The import fails with this text, and creates no data directory.
fn is_refused(machine: &Machine, flags: &str, text: &str) -> Result<()> {
    let finished = run(&mut machine.command(&format!("isopod import kubeadm {flags}")), None)?;
    ensure!(!finished.ok && finished.err.contains(text), "{flags}: expected {text:?}:\n{}", finished.err);
    machine.run(&format!("test ! -e {DATA}")).map(drop)
}

fn damaged_sources_are_refused(machine: &Machine) -> Result<()> {
    let zero = |file: &str| format!("dd if=/dev/zero of={file} bs=4096 count=2 conv=notrunc");
    for (damage, text) in [
        ("rm -r etc/kubernetes/manifests", "found no kubeadm control plane"),
        ("echo : [ >> etc/kubernetes/manifests/etcd.yaml", "etcd.yaml is damaged"),
        ("rm etc/kubernetes/pki/ca.key", "external CA"),
        ("cp etc/kubernetes/pki/sa.key etc/kubernetes/pki/ca.key", "ca.key is damaged: it is not the key of"),
        ("truncate -s 300 etc/kubernetes/pki/sa.key", "sa.key is damaged"),
        ("cd etc/kubernetes/pki; cp etcd/ca.* .", "belongs to another cluster"),
        (
            "sed -i s/MDEy/XXXX/ etc/encryption/config.yaml",
            "failed to read the stored object /registry/secrets/",
        ),
        ("sed -i s/old-name/new-name/ var/lib/kubelet/*.env", "the cluster's nodes are: old-name"),
        ("echo 'podPidsLimit: many' >> var/lib/kubelet/config.yaml", "kubelet-config.yaml: line"),
        (&zero("var/lib/etcd/member/snap/db"), "both meta pages are corrupt"),
        ("truncate -s 100000 var/lib/etcd/member/wal/*.wal", "WAL segment"),
        ("rm -r var/lib/local-path", "the volume of default/data-db-0, is missing"),
    ] {
        machine.run(&format!(
            "rm -rf /var/lib/copy; mkdir -p /var/lib/copy/var/lib/local-path/pvc-1_default_data-db-0
             cp -a --parents /etc/kubernetes /etc/encryption /var/lib/etcd /var/lib/kubelet/*.* /var/lib/copy
             cd /var/lib/copy; {damage}"
        ))?;
        is_refused(machine, "--source-root /var/lib/copy", text)?;
    }
    machine.run(&format!("cp /var/lib/snapshot /var/lib/zeroed; {}", zero("/var/lib/zeroed seek=9")))?;
    is_refused(machine, "--etcd-snapshot /var/lib/zeroed", "the snapshot is damaged")?;
    is_refused(machine, "--etcd-snapshot /etc/hosts", "does not end in the checksum")
}

fn sql(machine: &Machine, statement: &str) -> Result<String> {
    Ok(machine.run(&format!("kubectl exec db-0 -- psql -qAt -c '{statement}'"))?.trim().to_owned())
}

fn import_and_use(machine: &Machine) -> Result<()> {
    let directory = tempfile::tempdir()?;
    machine.install("isopod", binary())?;
    machine.install("etcdctl", &tool("etcd-3.5/usr/bin/etcdctl")?)?;
    source::init(machine, directory.path())?;
    source::install_workloads(machine)?;
    sql(machine, "create table log as select generate_series(1, 10000) as n")?;
    let token = machine.run("kubectl create token default")?;
    machine.run(
        "cd /etc/kubernetes/pki/etcd
         etcdctl --cacert ca.crt --cert peer.crt --key peer.key --endpoints https://127.0.0.1:2379 snapshot save /var/lib/snapshot",
    )?;
    is_refused(machine, "--etcd-snapshot /var/lib/snapshot", "is still active on this machine")?;
    machine.run("kubectl create configmap after-the-snapshot")?;
    let before = objects(machine)?;
    source::crash(machine)?;
    // As if etcd had last committed its database at the snapshot: the later writes are only in its WAL.
    machine.run("head -c -32 /var/lib/snapshot > /var/lib/etcd/member/snap/db")?;

    let checksum = machine.run(CHECKSUM)?;
    damaged_sources_are_refused(machine)?;
    let dry_run = machine.run(&format!("isopod import kubeadm --dry-run; test ! -e {DATA}"))?;
    let plan = machine.run("isopod import kubeadm")?;
    println!("{plan}");
    ensure!(dry_run.split_once("Dry run").is_some_and(|(same, _)| plan.starts_with(same)), "{dry_run}");
    for line in
        ["remove DaemonSet kube-system/kube-proxy", "lacks: --watch-cache-sizes.", "enable --now kubelet"]
    {
        ensure!(plan.contains(line), "the plan lacks {line:?}");
    }
    let again = machine.run("isopod import kubeadm").err().context("a cluster was overwritten")?;
    ensure!(again.to_string().contains("already belongs to a cluster"), "{again}");

    // From here on kubectl uses the old admin.conf: its name, port, CA and client certificate.
    machine.run("isopod up --no-context --timeout-seconds 240")?;
    let rows =
        "kubectl exec deployment/client -- psql -h db.default.svc.corp.test -qAt -c 'select sum(n) from log'";
    ensure!(until("the database answers at its name", TIME_MAX, || machine.run(rows))?.trim() == "50005000");
    compare(&before, &objects(machine)?, &plan)?;
    for (command, want) in [
        (format!("kubectl --kubeconfig /dev/null --server https://api.example.test:7443 --certificate-authority \
            /etc/kubernetes/pki/ca.crt --token {} auth whoami", token.trim()), "system:serviceaccount:default:default"),
        ("kubectl exec db-0 -- cat /etc/resolv.conf".into(), "nameserver 10.100.0.10"),
        ("kubectl create service clusterip new --tcp 80 -o jsonpath={.spec.clusterIP}".into(), "10.100."),
        ("kubectl get nodes -o 'jsonpath={.items[*].metadata.name}={.items[*].status.capacity.pods}'".into(), "old-name=77"),
        ("helm get values shop --revision 1".into(), "password: first"),
        ("kubectl scale statefulset/db --replicas 2; kubectl rollout status statefulset/db --timeout 240s; \
          kubectl get pvc data-db-1".into(), "local-path"),
    ] {
        let output = machine.run(&command)?;
        ensure!(output.contains(want), "{command}: {output}");
    }
    sql(machine, "delete from log")?;
    machine.run("isopod down --purge")?;
    ensure!(machine.run(CHECKSUM)? == checksum, "the source was changed");

    machine.run(
        "isopod import kubeadm --etcd-snapshot /var/lib/snapshot; isopod up --no-context --disable-agent",
    )?;
    let maps = machine.run("kubectl get configmaps -o name")?;
    ensure!(maps.trim() == "configmap/kube-root-ca.crt", "{maps}");

    // The way back that the plan prints.
    machine.run("isopod down; systemd-run --unit containerd --property Delegate=yes containerd")?;
    until("containerd", TIME_MAX, || machine.run("ctr version"))?;
    machine.run("systemctl enable --now kubelet")?;
    let count = until("the old cluster", TIME_MAX, || sql(machine, "select count(*) from log"))?;
    ensure!(count == "10000", "{count} rows");
    Ok(())
}

#[test]
fn every_object_and_row_is_imported_and_the_source_is_untouched() -> Result<()> {
    sandbox!();
    let mut lan = Lan::new()?;
    let machine = Machine::boot(&lan.host()?, "host-name")?;
    import_and_use(&machine).with_context(|| {
        format!(
            "{}{}",
            machine.logs(),
            machine.run(&format!("tail -n 40 {DATA}/server.log")).unwrap_or_default()
        )
    })
}
