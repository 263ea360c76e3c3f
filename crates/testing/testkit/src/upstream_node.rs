//! Upstream's kubelet and containerd, with all their files in one directory. They need a [sandbox](mod@crate::sandbox).

use crate::{Cluster, Host, busybox, eventually, run_ok};
use anyhow::Result;
use serde_json::{Value, json};
use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::Duration;

/// The machine-wide settings that upstream's kubelet changes unless they have these values.
const SYSCTLS: [(&str, &str); 6] = [
    ("vm/overcommit_memory", "1"),
    ("vm/panic_on_oom", "0"),
    ("kernel/panic", "10"),
    ("kernel/panic_on_oops", "1"),
    ("kernel/keys/root_maxkeys", "1000000"),
    ("kernel/keys/root_maxbytes", "25000000"),
];

/// Where other projects' programs are unpacked.
pub fn tools() -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join("../../../target/tools")
}

/// The command for containerd of a version, with a bridge for pods and the socket `containerd.sock`.
pub fn containerd(host: &Host, directory: &Path, version: &str) -> Result<Command> {
    let (own, tools) = (directory.display().to_string(), tools().canonicalize()?.display().to_string());
    let text = format!(
        r#"version = 2
root = "{own}/root"
state = "{own}/state"
[grpc]
address = "{own}/containerd.sock"
[plugins."io.containerd.internal.v1.opt"]
path = "{own}/opt"
[plugins."io.containerd.grpc.v1.cri"]
sandbox_image = "test.local/pause:1"
restrict_oom_score_adj = true
[plugins."io.containerd.grpc.v1.cri".cni]
bin_dir = "{tools}/cni/usr/lib/cni"
conf_dir = "{own}/net.d"
[plugins."io.containerd.grpc.v1.cri".containerd.runtimes.runc]
runtime_type = "io.containerd.runc.v2"
[plugins."io.containerd.grpc.v1.cri".containerd.runtimes.runc.options]
BinaryName = "{tools}/runc/usr/sbin/runc"
Root = "{own}/runc"
"#
    );
    let config = directory.join("containerd.toml");
    fs::write(&config, text)?;
    fs::create_dir_all(directory.join("net.d"))?;
    let bridge = json!({"cniVersion": "0.4.0", "name": "pods", "plugins": [{
        "type": "bridge", "bridge": "cni0", "isGateway": true,
        "ipam": {"type": "host-local", "dataDir": format!("{own}/addresses"), "ranges": [[{"subnet": "10.42.0.0/24"}]]},
    }]});
    fs::write(directory.join("net.d/10-pods.conflist"), bridge.to_string())?;
    let programs = format!("{tools}/{version}/usr/bin");
    let path = format!("{programs}:{}", std::env::var("PATH")?);
    let mut command = host.command(&format!("{programs}/containerd"));
    command.arg("--config").arg(&config).env("PATH", path);
    Ok(command)
}

/// Gives that containerd its pause image, and busybox under a name.
pub fn import_busybox(host: &Host, directory: &Path, version: &str, name: &str) -> Result<()> {
    let mut pause = busybox("test.local/pause:1")?;
    (pause.entrypoint, pause.cmd) = (vec!["sleep".into()], vec!["1000000".into()]);
    for image in [busybox(name)?, pause] {
        let archive = image.write(directory)?;
        eventually("containerd takes an image", Duration::from_secs(60), || {
            let mut import = host.command(&tools().join(version).join("usr/bin/ctr").to_string_lossy());
            import.arg("--address").arg(directory.join("containerd.sock"));
            run_ok(import.args(["--namespace", "k8s.io", "images", "import"]).arg(&archive)).is_ok()
        })?;
    }
    Ok(())
}

/// Writes the certificates and `kubelet.kubeconfig` of the node `n` on the cluster's host, and returns its configuration.
pub fn kubelet_config(cluster: &Cluster, directory: &Path, endpoint: &str) -> Result<Value> {
    let file = |name: &str| directory.join(name);
    // The files cover the real settings in the sandbox's mount namespace.
    for (name, value) in SYSCTLS {
        // An earlier node in this mount namespace may have covered it, with a file that is gone.
        if fs::read_to_string(Path::new("/proc/sys").join(name))?.trim() == value.trim() {
            continue;
        }
        let cover = file(&name.replace('/', "."));
        fs::write(&cover, value)?;
        run_ok(
            Command::new("mount").args(["-n", "--bind"]).arg(cover).arg(Path::new("/proc/sys").join(name)),
        )?;
    }
    let (address, out) = (cluster.host.address.to_string(), directory.to_string_lossy());
    let server = format!("https://{address}:6443");
    cluster.isopod(
        &["node-files"],
        &["--node-name=n", "--node-ip", &address, "--server", &server, "--out", &out],
    )?;
    Ok(json!({
        "apiVersion": "kubelet.config.k8s.io/v1beta1", "kind": "KubeletConfiguration",
        "containerRuntimeEndpoint": endpoint,
        "authentication": {"x509": {"clientCAFile": file("client-ca.crt")}},
        "tlsCertFile": file("kubelet.crt"), "tlsPrivateKeyFile": file("kubelet.key"),
        "failSwapOn": false, "failCgroupV1": false, "makeIPTablesUtilChains": false,
        "volumePluginDir": file("volume-plugins"), "evictionHard": {"memory.available": "1Mi"},
        "imageGCHighThresholdPercent": 100,
    }))
}
