//! `isopod import k3s` from k3s' real paths, and what k3s' uninstaller then does to the running cluster.
//!
//! The paths are on tmpfs, in the sandbox's mount namespace. `compat::k3s` has objects that upstream has stored.

use std::fmt::Write;
use std::fs;
use std::path::Path;
use std::time::Duration;

use anyhow::{Result, ensure};
use isopod_testkit::{Cluster, ClusterOptions, busybox, run_ok, until};
use serde_json::{Value, json};

use crate::{BUSYBOX, binary, sandbox};

const MINUTE: Duration = Duration::from_secs(60);
const LOGS: &str = "/var/log/pods/default_app_uid-app/app";

const PRIVATE_PATHS: &str = "
mount -t tmpfs -o mode=755 tmpfs /var/lib
cp -a /etc /var/lib/etc
rm -rf /var/lib/etc/rancher /var/lib/etc/systemd/system/k3s*
mount --bind /var/lib/etc /etc
cd /
";

/// What a server that has run has besides `layout.sh`, and what an administrator has added.
const USED_SERVER_SCRIPT: &str = r#"
mkdir -p /var/lib/kubelet/pods/uid-app /var/log/pods/default_app_uid-app/app
echo '{"policyName":"none"}' > /var/lib/kubelet/cpu_manager_state
echo '2026-01-01T00:00:00Z stdout F from k3s' > /var/log/pods/default_app_uid-app/app/0.log
echo 'default-local-storage-path: /mnt/large' > /etc/rancher/k3s/config.yaml.d/storage.yaml
printf 'K3S_TOKEN=x\nHTTP_PROXY=http://192.0.2.1\n' > /etc/systemd/system/k3s.service.env
cd /var/lib/rancher/k3s
mkdir -p agent/etc/kubelet.conf.d agent/etc/containerd agent/images storage/far
echo '{apiVersion: kubelet.config.k8s.io/v1beta1, kind: KubeletConfiguration, containerLogMaxFiles: 7}' \
    > agent/etc/kubelet.conf.d/50-logs.conf
touch agent/etc/containerd/config.toml agent/etc/containerd/config-v3.toml.tmpl
mkdir -m 777 storage/data
echo keys > storage/data/acme.json
chown 1000:0 storage/data/acme.json
chmod 600 storage/data/acme.json
"#;

/// The steps of `k3s-killall.sh` and `k3s-uninstall.sh` (k3s' `install.sh`) on paths that isopod uses or has read.
const UNINSTALL: &str = r#"
cut -d' ' -f2 /proc/self/mounts | grep -E '^(/var/lib/rancher/k3s|/var/lib/kubelet/(pods|plugins)|/run/netns/cni-)' |
    sort -r > /var/lib/doomed
grep -q /run/netns/cni- /var/lib/doomed
while read -r path; do umount "$path"; rm -rf "$path"; done < /var/lib/doomed
for link in cni0 flannel.1 flannel-v6.1 flannel-wg flannel-wg-v6 kube-ipvs0; do ip link delete $link || true; done
rm -rf /var/lib/cni /etc/systemd/system/k3s.service* /etc/rancher/k3s /var/lib/rancher/k3s /var/lib/kubelet
"#;

fn shell(cluster: &Cluster, script: &str) -> Result<String> {
    run_ok(cluster.host.command("sh").args(["-euc", script]).env("ADDRESS", cluster.host.address.to_string()))
}

/// An object of the core group, with its key in the datastore.
fn object(directory: &str, kind: &str, name: &str, mut object: Value) -> (String, Value) {
    object["apiVersion"] = "v1".into();
    object["kind"] = kind.into();
    let metadata = &mut object["metadata"];
    metadata["name"] = name.into();
    metadata["uid"] = format!("uid-{name}").into();
    metadata["creationTimestamp"] = "2026-01-01T00:00:00Z".into();
    if let Some((_, namespace)) = directory.rsplit_once('/') {
        metadata["namespace"] = namespace.into();
    }
    (format!("/registry/{directory}/{name}"), object)
}

/// A node, and a claim with a `hostPath` volume on it, as the local-path provisioner creates one.
fn node_with_volume(node: &str, name: &str) -> [(String, Value); 3] {
    let (modes, size) = (["ReadWriteOnce"], json!({"storage": "1Gi"}));
    let claim = json!({"metadata": {"annotations": {"pv.kubernetes.io/bind-completed": "yes"}},
        "spec": {"accessModes": modes, "resources": {"requests": size}, "volumeName": format!("pv-{name}")},
        "status": {"phase": "Bound", "accessModes": modes, "capacity": size}});
    let on_node = json!({"key": "kubernetes.io/hostname", "operator": "In", "values": [node]});
    let volume = json!({"metadata": {"annotations": {"pv.kubernetes.io/provisioned-by": "rancher.io/local-path"}},
        "spec": {"accessModes": modes, "capacity": size, "persistentVolumeReclaimPolicy": "Delete",
            "hostPath": {"path": format!("/var/lib/rancher/k3s/storage/{name}"), "type": "DirectoryOrCreate"},
            "nodeAffinity": {"required": {"nodeSelectorTerms": [{"matchExpressions": [on_node]}]}},
            "claimRef": {"namespace": "default", "name": name, "uid": format!("uid-{name}")}},
        "status": {"phase": "Bound"}});
    [
        object("minions", "Node", node, json!({"metadata": {"labels": {"kubernetes.io/hostname": node}}})),
        object("persistentvolumeclaims/default", "PersistentVolumeClaim", name, claim),
        object("persistentvolumes", "PersistentVolume", &format!("pv-{name}"), volume),
    ]
}

fn write_datastore(cluster: &Cluster) -> Result<()> {
    let command =
        "echo started; httpd -p 8080 -h /data; until rm /data/stop 2>/dev/null; do sleep 0.2; done; exit 1";
    // The Node has no status, so it may be tainted before its kubelet reports.
    let pod = json!({"spec": {"nodeName": "node-1", "terminationGracePeriodSeconds": 0,
        "tolerations": [{"operator": "Exists"}],
        "securityContext": {"runAsUser": 1000, "fsGroup": 1000},
        "volumes": [{"name": "data", "persistentVolumeClaim": {"claimName": "data"}}],
        "containers": [{"name": "app", "image": BUSYBOX, "command": ["sh", "-c", command],
            "volumeMounts": [{"name": "data", "mountPath": "/data"}]}]}});
    let service = json!({"spec": {"clusterIP": "10.77.0.1", "ports": [{"name": "https", "port": 443}]}});
    let names =
        json!({"listener.cattle.io/cn-api.example.org": "api.example.org", "listener.cattle.io/cn-_": "a b"});
    let paths =
        json!({"nodePathMap": [{"node": "DEFAULT_PATH_FOR_NON_LISTED_NODES", "paths": ["/mnt/large"]}]});
    let provisioner = json!({"data": {"config.json": paths.to_string()}});
    let mut objects = vec![
        object("namespaces", "Namespace", "default", json!({})),
        object("namespaces", "Namespace", "kube-system", json!({})),
        object("services/specs/default", "Service", "kubernetes", service),
        object("secrets/kube-system", "Secret", "k3s-serving", json!({"metadata": {"annotations": names}})),
        object("configmaps/kube-system", "ConfigMap", "local-path-config", provisioner),
        object("pods/default", "Pod", "app", pod),
    ];
    objects.extend(node_with_volume("node-1", "data"));
    objects.extend(node_with_volume("worker", "far"));
    let mut script = "CREATE TABLE kine (id INTEGER PRIMARY KEY AUTOINCREMENT, name TEXT, created INTEGER,
        deleted INTEGER, create_revision INTEGER, prev_revision INTEGER, lease INTEGER, value BLOB, old_value BLOB);
        CREATE INDEX kine_name_index ON kine (name);"
        .to_owned();
    for (key, object) in objects {
        write!(
            script,
            "INSERT INTO kine VALUES (NULL, '{key}', 1, 0, 0, 0, 0, CAST('{object}' AS BLOB), NULL);"
        )?;
    }
    run_ok(cluster.host.command("sqlite3").args(["/var/lib/rancher/k3s/server/db/state.db", &script]))
        .map(drop)
}

fn check_plan(plan: &str) -> Result<()> {
    for text in [
        "file kubelet-config.yaml",
        "--default-local-storage-path",
        "provisioner's directories: /mnt/large.",
        "k3s-agent-uninstall.sh`) deletes them. Move them before you run it on their node: \
         /var/lib/rancher/k3s/storage/far (the volume of default/far).",
        "k3s-serving, which are not valid: [\"a b\"]",
        "k3s' environment: HTTP_PROXY.",
        "k3s' directories: /var/lib/rancher/k3s/agent/etc/containerd/config-v3.toml.tmpl, \
         /var/lib/rancher/k3s/storage/pvc-rows_shop_data-db-0.",
        "/var/lib/kubelet keeps the old kubelet's files",
    ] {
        ensure!(plan.contains(text), "{text:?} is not in the plan:\n{plan}");
    }
    Ok(())
}

/// Waits until the container has started `count` times, and checks its volume, its network and its logs.
fn check_pod(cluster: &Cluster, count: usize) -> Result<()> {
    let field = |path: &str| cluster.kubectl(&["get", "pod", "app", "-o", &format!("jsonpath={{{path}}}")]);
    until("the container runs, and its log is on the host", MINUTE, || {
        let logs = shell(cluster, &format!("cat {LOGS}/*.log"))?;
        ensure!(logs.matches("started").count() == count, "{logs}\n{}", field(".status")?);
        ensure!(cluster.kubectl(&["logs", "app"])?.ends_with("started\n"));
        let linked = shell(cluster, "realpath -e /var/log/containers/app_default_app-*.log")?;
        ensure!(linked.lines().all(|path| path.starts_with(LOGS)), "{linked}");
        let file = cluster.kubectl(&["exec", "app", "--", "stat", "-c", "%a %u:%g", "/data/acme.json"])?;
        ensure!(file == "600 1000:0\n", "{file}");
        let url = format!("http://{}:8080/acme.json", field(".status.podIP")?);
        ensure!(shell(cluster, &format!("curl --silent --max-time 5 --noproxy '*' {url}"))? == "keys\n");
        Ok(())
    })
}

#[test]
fn an_imported_cluster_survives_the_k3s_uninstaller() -> Result<()> {
    sandbox!();
    let mut cluster = Cluster::prepare(binary(), &ClusterOptions::default())?;
    shell(&cluster, &[PRIVATE_PATHS, include_str!("compat/k3s/layout.sh"), USED_SERVER_SCRIPT].concat())?;
    write_datastore(&cluster)?;
    check_plan(&cluster.isopod(&["import", "k3s"], &[])?)?;
    cluster.import(&busybox(BUSYBOX)?.write(cluster.directory.path())?)?;
    cluster.launch()?;
    cluster.wait_ready()?;
    check_pod(&cluster, 1)?;
    let config = ["--tls-server-name=api.example.org", "get", "--raw", "/api/v1/nodes/node-1/proxy/configz"];
    let config: Value = serde_json::from_str(&cluster.kubectl(&config)?)?;
    ensure!(config["kubeletconfig"]["containerLogMaxFiles"] == 7, "{config}");
    ensure!(Path::new("/var/lib/kubelet/pods/uid-app").exists(), "k3s' files must stay until it is removed");

    shell(&cluster, UNINSTALL)?;
    // The container may end before the exec does.
    cluster.kubectl_try(&["exec", "app", "--", "touch", "/data/stop"])?;
    check_pod(&cluster, 2)?;

    // As the plan advises.
    cluster.terminate()?;
    cluster.launch()?;
    cluster.wait_ready()?;
    let file = "/var/lib/kubelet/pods/uid-app/volumes/kubernetes.io~local-volume/pv-data/acme.json";
    ensure!(until("the host finds the volume", MINUTE, || Ok(fs::read_to_string(file)?))? == "keys\n");
    check_pod(&cluster, 2)?;
    cluster.kubectl(&["delete", "pod", "app", "--timeout=60s"])?;
    until("the pod is torn down without the name of its network namespace", MINUTE, || {
        ensure!(!Path::new("/var/lib/kubelet/pods/uid-app").exists());
        Ok(())
    })?;
    until("its logs are removed once they have stayed for a minute", 3 * MINUTE, || {
        ensure!(!Path::new(LOGS).exists());
        Ok(())
    })
}
