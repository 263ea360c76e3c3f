//! `isopod import k3s`, from files that are laid out as k3s' source defines them. See [`source`] for what wrote them.
//!
//! Only the SQLite database is imported. For the embedded etcd and a snapshot of it, the test checks only the plan.

pub(super) mod containerd;
pub(super) mod programs;
mod source;

use std::collections::BTreeMap;
use std::fs;

use anyhow::{Context, Result, ensure};
use isopod_testkit::{Agent, Cluster, ClusterOptions, Finished, busybox, run, until};
use serde_json::Value;

use crate::{BUSYBOX, binary, sandbox};
use programs::{MINUTE, shell};
use source::K3s;

/// Objects that no controller has a reason to write, by the arguments of `kubectl get`.
const UNTOUCHED: [&str; 2] = [
    "-n shop secrets,configmaps,serviceaccounts,services,controllerrevisions,issuers",
    "crd/issuers.cert-manager.io crd/helmcharts.helm.cattle.io ingressclass/traefik namespace/shop",
];
/// Objects whose status changes as their pods start.
const WORKLOADS: &str = "-n shop deployments,replicasets,statefulsets,pods,persistentvolumeclaims";

/// The user's objects by kind and name.
fn objects(k3s: &K3s) -> Result<BTreeMap<String, Value>> {
    let mut objects = BTreeMap::new();
    for arguments in UNTOUCHED.into_iter().chain([WORKLOADS]) {
        let list: Value = serde_json::from_str(&k3s.kubectl(&format!("get {arguments} -o json"))?)?;
        for mut object in list["items"].as_array().context("no items")?.clone() {
            if arguments == WORKLOADS {
                object["status"].take();
                object["metadata"]["resourceVersion"].take();
            }
            objects.insert(format!("{} {}", object["kind"], object["metadata"]["name"]), object);
        }
    }
    Ok(objects)
}

fn import(cluster: &Cluster, k3s: &K3s, arguments: &[&str]) -> Result<Finished> {
    run(cluster.isopod_command(&["import", "k3s"], arguments).arg("--source-root").arg(&k3s.root), None)
}

/// The names, metadata and content of the source's files.
fn fingerprint(k3s: &K3s) -> Result<String> {
    shell(&k3s.root, "find . -printf '%p %m %U %T@\\n' | sort; find . -type f | sort | xargs sha256sum")
}

/// The line of a plan that counts the objects, if the plan is from this datastore.
fn count(plan: &Finished, datastore: &str) -> Result<String> {
    let line =
        plan.out.lines().find(|line| line.ends_with(datastore)).with_context(|| format!("{plan:?}"))?;
    Ok(line.split(',').next().unwrap_or_default().to_owned())
}

/// Plans imports from the embedded etcd, which it then removes, and without a unit. Returns etcd's count of objects.
fn other_layouts_are_planned(cluster: &Cluster, k3s: &K3s) -> Result<String> {
    // k3s prefers its embedded etcd to a database from before that.
    let from_etcd = import(cluster, k3s, &["--dry-run"])?;
    ensure!(from_etcd.out.contains("snapshot-schedule: 0 */12 * * *"), "{from_etcd:?}");
    let snapshot = k3s.server().join("db/snapshot").display().to_string();
    let from_snapshot = import(cluster, k3s, &["--dry-run", "--etcd-snapshot", &snapshot])?;
    let objects = count(&from_etcd, "db/etcd")?;
    ensure!(count(&from_snapshot, "db/snapshot")? == objects, "{from_snapshot:?}");
    fs::remove_dir_all(k3s.server().join("db/etcd"))?;

    shell(&k3s.root, "mv etc/systemd etc/hidden")?;
    let from_node = import(cluster, k3s, &["--dry-run"])?;
    ensure!(from_node.ok && from_node.out.contains("disable: servicelb,traefik\n"), "{from_node:?}");
    shell(&k3s.root, "mv etc/hidden etc/systemd")?;
    Ok(objects)
}

fn damaged_sources_are_refused(cluster: &Cluster, k3s: &K3s) -> Result<()> {
    for (file, damage, expected) in [
        ("db/state.db", "truncate --size=20000 $file", "state.db is damaged"),
        ("db/state.db-wal", "printf xx | dd seek=99 bs=1 conv=notrunc of=$file", "WAL"),
        ("tls/server-ca.key", "cp tls/client-ca.key $file", "is not the key of"),
        ("cred/encryption-config.json", "rm $file", "no key is configured"),
    ] {
        shell(&k3s.server(), &format!("file={file}; cp $file saved; {damage}"))?;
        let refused = import(cluster, k3s, &[])?;
        ensure!(!refused.ok && refused.err.contains(expected), "{file}: {refused:?}");
        ensure!(!cluster.data_dir().exists(), "{file}: the data directory was created");
        shell(&k3s.server(), &format!("mv saved {file}"))?;
    }
    Ok(())
}

fn built_in_parts_have_taken_over(cluster: &Cluster, k3s: &K3s) -> Result<()> {
    let left = k3s.kubectl("-n kube-system get deployments,daemonsets,helmcharts,secrets -o name")?;
    let left: Vec<&str> = left.lines().filter(|name| !name.starts_with("secret/bootstrap-token-")).collect();
    ensure!(left == ["deployment.apps/traefik"], "{left:?}");
    let node = k3s.kubectl("get node node-1 -o jsonpath={.metadata.finalizers}{.status.capacity.pods}")?;
    ensure!(!node.contains("wrangler") && node.ends_with("77"), "{node}");
    until("DNS answers at the old address, and the Service works", MINUTE, || {
        ensure!(k3s.kubectl("-n shop exec db-0 -- cat /etc/resolv.conf")?.contains("nameserver 10.77.0.10"));
        ensure!(
            k3s.kubectl("-n shop exec db-0 -- get web.shop.svc.shop.internal 80 /group")?.contains("root:")
        );
        Ok(())
    })?;
    until("Traefik has port 80 of the node", MINUTE, || {
        let url = format!("--silent --fail --max-time 5 --noproxy * http://{}/group", cluster.host.address);
        let answer = run(&mut k3s.client("curl", &url), None)?;
        ensure!(
            answer.out.contains("root:"),
            "{}",
            k3s.kubectl("-n kube-system get service traefik -o yaml")?
        );
        Ok(())
    })?;
    until("metrics are served", MINUTE, || k3s.kubectl("get --raw /apis/metrics.k8s.io/v1beta1/nodes"))?;
    until("the user's manifest is applied", MINUTE, || k3s.kubectl("get configmap mine"))?;
    let address = k3s.kubectl("create service clusterip new --tcp=80 -o jsonpath={.spec.clusterIP}")?;
    ensure!(address.starts_with("10.77."), "{address}");
    Ok(())
}

fn old_tokens_work(cluster: &mut Cluster, k3s: &K3s, token: &str, join_token: &str) -> Result<()> {
    for name in ["first.example.org", "second.example.org"] {
        let server = "--kubeconfig=/dev/null --server=https://127.0.0.1:7443";
        let ca = k3s.server().join("tls/server-ca.crt");
        let user = k3s.kubectl(&format!(
            "auth whoami {server} --certificate-authority={} --tls-server-name={name} --token={token}",
            ca.display()
        ))?;
        ensure!(user.contains("system:serviceaccount:shop:default"), "{user}");
    }
    let (host, image) = (cluster.lan.host()?, busybox(BUSYBOX)?.write(cluster.directory.path())?);
    let mut agent = Agent::new(cluster, host, "agent", &image)?;
    let server = format!("https://{}:7443", cluster.host.address);
    agent.launch(&["--server", &server, "--token", join_token, "--node-name", "agent"])?;
    let joined = until("an agent joins", MINUTE, || k3s.kubectl("wait --for=condition=Ready node/agent"));
    joined.map(drop).with_context(|| fs::read_to_string(agent.directory.join("log")).unwrap_or_default())
}

#[test]
fn a_k3s_server_is_imported() -> Result<()> {
    sandbox!();
    let mut cluster = Cluster::prepare(binary(), &ClusterOptions::default())?;
    let mut k3s = K3s::start(&cluster.host, cluster.directory.path())?;
    k3s.populate()?;
    // It is signed with the key from before a rotation.
    let token = k3s.kubectl("-n shop create token default --audience k3s")?;
    let before = objects(&k3s)?;
    k3s.stop()?;

    let objects_in_etcd = other_layouts_are_planned(&cluster, &k3s)?;
    damaged_sources_are_refused(&cluster, &k3s)?;

    let files = fingerprint(&k3s)?;
    let imported = import(&cluster, &k3s, &[])?;
    let lost = "These flags of k3s: --kube-apiserver-arg audit-log-path, --embedded-registry.";
    for line in [lost, "audit-log-maxage: 7", "node-labels: zone=a", "token: (hidden)", "registries.yaml"] {
        ensure!(imported.ok && imported.out.contains(line), "{line}: {imported:?}");
    }
    let secret = fs::read_to_string(k3s.server().join("token"))?;
    ensure!(!imported.out.contains(secret.trim()), "the plan shows the token");
    ensure!(count(&imported, "db/state.db")? == objects_in_etcd, "etcd has {objects_in_etcd}");

    cluster.launch()?;
    cluster.wait_ready()?;
    // From here on, k3s' kubeconfig reaches isopod.
    let ready = k3s.kubectl("-n shop wait --for=condition=Ready pods --all --timeout=90s");
    ready.with_context(|| k3s.kubectl("-n shop describe pods").unwrap_or_default())?;
    let rows = k3s.kubectl("-n shop exec db-0 -- cat /data/rows")?;
    ensure!(rows.lines().map(str::to_owned).eq((1..=1000).map(|row| row.to_string())), "{rows}");
    ensure!(k3s.kubectl("-n shop exec db-0 -- env")?.contains("PASSWORD=sesame"));
    built_in_parts_have_taken_over(&cluster, &k3s)?;

    let after = objects(&k3s)?;
    ensure!(before.keys().eq(after.keys()), "{:?} became {:?}", before.keys(), after.keys());
    for (name, object) in &before {
        ensure!(*object == after[name], "{name} changed from\n{object}\nto\n{}", after[name]);
    }
    k3s.helm("upgrade shop ./chart --namespace shop --dry-run=server")?;
    old_tokens_work(&mut cluster, &k3s, &token, secret.trim())?;
    ensure!(fingerprint(&k3s)? == files, "the source was changed");
    Ok(())
}
