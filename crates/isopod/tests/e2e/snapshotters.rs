//! Root filesystems where plain overlayfs does not work: on top of another overlay, and in a user namespace.

use crate::configuration::overlay;
use crate::{binary, sandbox};
use anyhow::{Context, Result, ensure};
use isopod_testkit::{Cluster, ClusterOptions, Finished, eventually, run, until};
use serde_json::{Value, json};
use sha2::{Digest, Sha256};
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::Duration;
use tar::EntryType::{self, Char, Directory, Link, Regular, Symlink};

const MINUTE: Duration = Duration::from_secs(60);
const IMAGE: &str = "test.local/layers:1";

const POD: &str = r#"
apiVersion: v1
kind: Pod
metadata: {name: layers}
spec:
  automountServiceAccountToken: false
  volumes: [{name: image, image: {reference: "test.local/layers:1", pullPolicy: Never}}]
  containers:
  - name: c
    image: test.local/layers:1
    command: [/bin/busybox, sh, -c, "dd if=/dev/urandom of=/written bs=1k count=200; exec sleep 9999"]
    readinessProbe: {exec: {command: [/bin/busybox, test, -s, /written]}, periodSeconds: 1}
    volumeMounts: [{name: image, mountPath: /image}]
"#;

/// Type, path, and the content or link target.
type Entry<'a> = (EntryType, &'a str, &'a [u8]);

fn archive(entries: &[Entry<'_>], owner: u64) -> Result<Vec<u8>> {
    let mut tar = tar::Builder::new(Vec::new());
    for &(kind, path, data) in entries {
        let mut header = tar::Header::new_gnu();
        header.set_entry_type(kind);
        header.set_mode(if path.ends_with("tool") { 0o4750 } else { 0o755 });
        header.set_uid(owner);
        header.set_gid(owner);
        header.set_mtime(1000);
        header.set_device_major(1)?;
        header.set_device_minor(3)?;
        header.set_size(if kind == Regular { data.len() as u64 } else { 0 });
        match kind {
            Link | Symlink => tar.append_link(&mut header, path, std::str::from_utf8(data)?)?,
            _ => tar.append_data(&mut header, path, data)?,
        }
    }
    Ok(tar.into_inner()?)
}

/// Writes an image with whiteouts of both kinds, a device, links, and files of `owner`.
fn image(directory: &Path, owner: u64) -> Result<PathBuf> {
    let busybox = std::fs::read("/bin/busybox")?;
    let bottom: &[Entry<'_>] = &[
        (Regular, "bin/busybox", &busybox),
        (Char, "dev/null", b""),
        (Regular, "srv/gone", b""),
        (Regular, "srv/opaque/old", b""),
        (Symlink, "srv/was-link", b"/etc"),
    ];
    let middle: &[Entry<'_>] = &[
        (Regular, "srv/.wh.gone", b""),
        (Directory, "srv/opaque", b""),
        (Regular, "srv/opaque/.wh..wh..opq", b""),
        (Regular, "srv/opaque/tool", b"tool"),
        (Link, "srv/same", b"srv/opaque/tool"),
    ];
    let top: &[Entry<'_>] = &[(Regular, "srv/opaque/top", b""), (Regular, "srv/was-link/file", b"")];
    let layers = [archive(bottom, 0)?, archive(middle, owner)?, archive(top, 0)?];
    let ids: Vec<String> = layers.iter().map(|layer| format!("sha256:{:x}", Sha256::digest(layer))).collect();
    let architecture = if cfg!(target_arch = "x86_64") { "amd64" } else { "arm64" };
    let config =
        json!({"architecture": architecture, "os": "linux", "rootfs": {"type": "layers", "diff_ids": ids}});
    let config = config.to_string();
    let name = format!("{:x}.json", Sha256::digest(&config));
    let manifest = json!([{"Config": name, "RepoTags": [IMAGE], "Layers": ["0", "1", "2"]}]).to_string();
    let files: &[Entry<'_>] = &[
        (Regular, &name, config.as_bytes()),
        (Regular, "0", &layers[0]),
        (Regular, "1", &layers[1]),
        (Regular, "2", &layers[2]),
        (Regular, "manifest.json", manifest.as_bytes()),
    ];
    let path = directory.join(format!("image-{owner}.tar"));
    std::fs::write(&path, archive(files, 0)?)?;
    Ok(path)
}

fn exec(cluster: &Cluster, script: &str) -> Result<String> {
    cluster.kubectl(&["exec", "layers", "--", "/bin/busybox", "sh", "-c", script])
}

/// Starts the server and the pod, and checks the pod's root filesystem and image volume.
fn run_pod(cluster: &mut Cluster, owner: u64) -> Result<()> {
    cluster.launch()?;
    cluster.wait_ready()?;
    until("the pod is created", MINUTE, || cluster.apply(POD))?;
    let ready = cluster.kubectl(&["wait", "--for=condition=Ready", "pod/layers", "--timeout=60s"]);
    ready.with_context(|| cluster.kubectl(&["describe", "pod", "layers"]).unwrap_or_default())?;
    let expected = format!(
        ". ./opaque ./opaque/tool ./opaque/top ./same ./was-link ./was-link/file\n4750 {owner}:{owner} 2 1000\n"
    );
    for root in ["", "/image"] {
        let found =
            exec(cluster, &format!("cd {root}/srv; find . | sort | xargs; stat -c '%a %u:%g %h %Y' same"))?;
        ensure!(found == expected, "{root}/srv: {found}");
    }
    let script =
        "rm -r /srv/opaque; mkdir /srv/opaque; ls -A /srv/opaque; touch /image/x 2>&1; cat /image/srv/same";
    let found = exec(cluster, script)?;
    ensure!(found == "touch: /image/x: Read-only file system\ntool", "{found}");
    Ok(())
}

/// The line of `isopod check` about the snapshotter.
fn check_line(check: &Finished) -> Result<&str> {
    check.out.lines().find(|line| line.contains(" snapshotter ")).with_context(|| format!("{check:?}"))
}

#[test]
fn a_data_directory_on_overlayfs_uses_the_native_snapshotter() -> Result<()> {
    sandbox!();
    let scratch = tempfile::tempdir()?;
    overlay("/srv", scratch.path())?;
    let mut cluster = Cluster::prepare(binary(), &ClusterOptions::default())?;
    std::fs::create_dir("/srv/isopod-test")?;
    std::os::unix::fs::symlink("/srv/isopod-test", cluster.data_dir())?;
    let check = run(&mut cluster.isopod_command(&["check"], &[]), None)?;
    ensure!(
        check_line(&check)?.starts_with("warning  snapshotter native: overlayfs does not work"),
        "{check:?}"
    );
    let check = run(&mut cluster.isopod_command(&["check"], &["--snapshotter=overlayfs"]), None)?;
    ensure!(check_line(&check)?.starts_with("missing  snapshotter overlayfs"), "{check:?}");

    cluster.import(&image(scratch.path(), 7)?)?;
    run_pod(&mut cluster, 7)?;
    // The copy of the image is not part of the container's usage.
    let used = until("the container has statistics", MINUTE, || {
        let summary = cluster.kubectl(&["get", "--raw", "/api/v1/nodes/node-1/proxy/stats/summary"])?;
        let summary: Value = serde_json::from_str(&summary)?;
        summary["pods"][0]["containers"][0]["rootfs"]["usedBytes"].as_u64().context("no usage")
    })?;
    ensure!(used < 500_000, "{used} bytes");

    cluster.terminate()?;
    let refused = run(&mut cluster.isopod_command(&["server"], &["--snapshotter=overlayfs"]), None)?;
    ensure!(refused.err.contains("the images were unpacked for native"), "{refused:?}");
    cluster.launch()?;
    cluster.wait_ready()?;
    let size = until("exec works", MINUTE, || exec(&cluster, "wc -c < /written; ls -A /srv/opaque"))?;
    ensure!(size == "204800\n", "{size}");

    cluster.kubectl(&["delete", "pod", "layers", "--grace-period=1", "--timeout=60s"])?;
    let count = |name: &str| std::fs::read_dir(cluster.data_dir().join(name)).map(Iterator::count).ok();
    eventually("the copy is removed", MINUTE, || count("runtime/containers") == Some(0))?;
    cluster.isopod(&["image", "rm"], &[IMAGE])?;
    ensure!(count("runtime/l") == Some(1), "only the empty layer remains");
    Ok(())
}

#[test]
fn layers_unpacked_in_a_user_namespace_keep_their_format() -> Result<()> {
    sandbox!();
    let mut cluster = Cluster::prepare(binary(), &ClusterOptions::default())?;
    let import = |owner: u64| -> Result<Finished> {
        let mut command = Command::new("unshare");
        command.args(["--map-root-user", "--mount"]).arg(binary()).args(["image", "--data-dir"]);
        run(command.arg(cluster.data_dir()).arg("import").arg(image(cluster.directory.path(), owner)?), None)
    };
    let refused = import(7)?;
    ensure!(refused.err.contains("owner 7:7 is outside the ID mapping"), "{refused:?}");
    let imported = import(0)?;
    ensure!(imported.ok, "{imported:?}");

    // Outside the user namespace, a probe would select the other format.
    let check = run(&mut cluster.isopod_command(&["check"], &[]), None)?;
    ensure!(check_line(&check)? == "ok       snapshotter overlayfs with userxattr", "{check:?}");
    run_pod(&mut cluster, 0)?;
    ensure!(exec(&cluster, "grep -c ' / overlay .*userxattr' /proc/mounts")? == "1\n");

    // The native snapshotter reads the same layers.
    cluster.kubectl(&["delete", "pod", "layers", "--grace-period=1", "--timeout=60s"])?;
    cluster.terminate()?;
    cluster.add_flag("--snapshotter=native");
    run_pod(&mut cluster, 0)?;
    ensure!(exec(&cluster, "grep ' / ' /proc/mounts | grep -c userxattr || true")? == "0\n");
    Ok(())
}
