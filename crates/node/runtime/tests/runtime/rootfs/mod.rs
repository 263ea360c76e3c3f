//! The root filesystem of containers: mounts, devices and propagation, inside and on the host.
//!
//! Needs root, `unshare`, and Debian's runc below `target/tools`.

mod host;
mod namespace;
mod observe;
mod runc;

use std::fs;
use std::os::unix::fs::MetadataExt;
use std::path::PathBuf;

use crate::support::{Node, container};
use host::Cgroups;
use isopod_cri::RuntimeService;
use isopod_cri::v1::*;
use observe::assert_same;

const SLEEP: &str = "exec sleep 1000";

/// A running sandbox.
struct Pod {
    node: Node,
    sandbox: String,
}

impl Pod {
    async fn new() -> Self {
        let node = Node::new().await;
        let sandbox = node.run_sandbox(&node.sandbox("pod")).await;
        host::tmpfs(&node.dir.path().join("host"));
        Self { node, sandbox }
    }

    /// A path of the test's own; an absolute one stays as it is.
    fn path(&self, name: &str) -> PathBuf {
        self.node.dir.path().join("host").join(name)
    }

    fn volume(&self, source: &str, target: &str) -> Mount {
        let host_path = self.path(source).display().to_string();
        Mount { container_path: target.to_owned(), host_path, ..Mount::default() }
    }

    fn csi_node_plugin(&self) -> ContainerConfig {
        fs::write(self.path("message"), "").unwrap();
        privileged(vec![
            self.volume("/dev", "/dev"),
            self.volume("message", "/dev/termination-log"),
            bidirectional(self.volume("pods", "/var/lib/kubelet/pods")),
        ])
    }

    fn host(&self) -> Vec<String> {
        host::state(self.node.dir.path())
    }

    async fn create(&self, config: ContainerConfig) -> String {
        self.node.create(&self.sandbox, config).await
    }

    /// Returns the container's pid.
    async fn start(&self, id: &str) -> Result<String, isopod_cri::Error> {
        let request = StartContainerRequest { container_id: id.to_owned() };
        self.node.runtime.start_container(request).await?;
        let request = ContainerStatusRequest { container_id: id.to_owned(), verbose: true };
        let info = self.node.runtime.container_status(request).await.unwrap().info;
        Ok(serde_json::from_str::<serde_json::Value>(&info["info"]).unwrap()["pid"].to_string())
    }

    async fn remove(&self, id: String) {
        self.node.runtime.remove_container(RemoveContainerRequest { container_id: id }).await.unwrap();
    }
}

impl Drop for Pod {
    fn drop(&mut self) {
        let _ = nix::mount::umount2(&self.path(""), nix::mount::MntFlags::MNT_DETACH);
    }
}

fn security(config: &mut ContainerConfig) -> &mut LinuxContainerSecurityContext {
    config.linux.as_mut().unwrap().security_context.as_mut().unwrap()
}

fn privileged(mounts: Vec<Mount>) -> ContainerConfig {
    let mut config = ContainerConfig { mounts, ..container("main", SLEEP) };
    security(&mut config).privileged = true;
    config
}

fn bidirectional(mount: Mount) -> Mount {
    Mount { propagation: MountPropagation::PropagationBidirectional as i32, ..mount }
}

fn from_host(mount: Mount) -> Mount {
    Mount { propagation: MountPropagation::PropagationHostToContainer as i32, ..mount }
}

fn device(path: &str) -> Device {
    Device { container_path: path.into(), host_path: "/dev/gpu/card0".into(), permissions: "rw".into() }
}

/// Marks a volume as checked by the kubelet, so that all volumes are staged.
fn with_mount_identities(mut config: ContainerConfig) -> ContainerConfig {
    let first = &config.mounts[0];
    let found = fs::metadata(&first.host_path).unwrap();
    let identities = serde_json::json!({&first.container_path: (found.dev(), found.ino())});
    config.annotations.insert(isopod_api::keys::MOUNT_IDENTITIES.name.into(), identities.to_string());
    config
}

#[test]
fn a_csi_node_plugin_leaves_the_host_unchanged() {
    host::run(Cgroups::Machine, async {
        let pod = Pod::new().await;
        let plain = pod.csi_node_plugin();
        let mut shared_dev = ContainerConfig { tty: true, ..plain.clone() };
        shared_dev.mounts[0] = bidirectional(pod.volume("/dev", "/dev"));
        shared_dev.mounts.push(pod.volume("socket", "/var/lib/kubelet/pods/nested"));
        let before = pod.host();
        for config in [
            plain.clone(),
            with_mount_identities(plain),
            shared_dev.clone(),
            with_mount_identities(shared_dev),
        ] {
            let id = pod.create(config).await;
            let created = pod.host();
            pod.start(&id).await.unwrap();
            assert_same("the host at the start", &created, &pod.host());
            // The plugin's own mounts do reach the host.
            let publish = "cd /var/lib/kubelet/pods; busybox mkdir -p v; mount -t tmpfs t v; : > v/f";
            pod.node.exec(&id, &format!("{publish}; echo done > /dev/termination-log")).await;
            assert!(pod.path("pods/v/f").exists());
            assert_eq!(fs::read_to_string(pod.path("message")).unwrap(), "done\n");
            pod.node.exec(&id, "busybox umount /var/lib/kubelet/pods/v").await;
            pod.remove(id).await;
            assert_same("the host after the removal", &before, &pod.host());
        }
    });
}

#[test]
fn later_mounts_propagate_as_each_volume_asks() {
    host::run(Cgroups::Machine, async {
        let pod = Pod::new().await;
        host::tmpfs(&pod.path("volume/early"));
        let mut mounts = vec![
            pod.volume("volume", "/none"),
            Mount { readonly: true, recursive_read_only: true, ..pod.volume("volume", "/rro") },
        ];
        let mut round = 0;
        for (added, seen) in [
            (pod.volume("volume", "/more"), ""),
            (from_host(pod.volume("volume", "/slave")), "/slave\n"),
            (bidirectional(pod.volume("volume", "/shared")), "/shared\n/slave\n"),
        ] {
            mounts.push(added);
            for config in [privileged(mounts.clone()), with_mount_identities(privileged(mounts.clone()))] {
                round += 1;
                let id = pod.create(config).await;
                pod.start(&id).await.unwrap();
                host::tmpfs(&pod.path(&format!("volume/late{round}")));
                fs::write(pod.path(&format!("volume/late{round}/f")), "").unwrap();
                let look = format!(
                    "for v in /*; do test -e $v/late{round}/f && echo $v; done; \
                     for d in early late{round}; do touch /rro/$d/w 2>/dev/null && echo wrote $d; done"
                );
                assert_eq!(pod.node.exec(&id, &look).await.0, seen, "round {round}");
                let before = pod.host();
                let cover = "mount -t tmpfs t /none/early; test -d /slave && mount -t tmpfs t /slave/early";
                assert_eq!(pod.node.exec(&id, cover).await.1, "");
                assert_same("the host", &before, &pod.host());
            }
        }
    });
}

/// What systemd needs as PID 1.
#[test]
fn a_privileged_container_can_create_cgroups_in_every_hierarchy() {
    host::run(Cgroups::Machine, async {
        let pod = Pod::new().await;
        let id = pod.create(privileged(Vec::new())).await;
        let pid = pod.start(&id).await.unwrap();
        let cgroups = isopod_runtime::cgroup::Cgroups::detect().unwrap();
        let group = format!("{}/pod/{id}", pod.node.cgroup);
        for mount in cgroups.v1.values().chain(&cgroups.v2) {
            let members = fs::read_to_string(format!("{}{group}/cgroup.procs", mount.display())).unwrap();
            assert!(members.lines().any(|member| member == pid), "{}", mount.display());
        }
        // Without a cgroup namespace, a container on cgroup v2 sees the whole hierarchy.
        let mut dirs = vec![format!("/sys/fs/cgroup{}", if cgroups.is_v2() { group.as_str() } else { "" })];
        dirs.extend(cgroups.v1.values().map(|mount| mount.display().to_string()));
        for dir in dirs {
            assert_eq!(pod.node.exec(&id, &format!("busybox mkdir {dir}/child")).await.1, "");
        }
        for mount in cgroups.v1.values() {
            assert!(PathBuf::from(format!("{}{group}/child", mount.display())).is_dir());
        }
    });
}

#[test]
fn a_volume_with_the_hosts_cgroups_is_not_covered() {
    check_cgroup_volumes(Cgroups::Machine);
}

#[test]
fn a_volume_with_the_hosts_cgroups_is_not_covered_on_cgroup_v2() {
    check_cgroup_volumes(Cgroups::V2);
}

fn check_cgroup_volumes(cgroups: Cgroups) {
    host::run(cgroups, async {
        let pod = Pod::new().await;
        let cgroups = isopod_runtime::cgroup::Cgroups::detect().unwrap();
        let of_pod = cgroups.dir("memory", &pod.node.cgroup).unwrap().join("pod");
        for path in ["/sys", "/sys/fs", "/sys/fs/cgroup"] {
            let mounts = vec![Mount { readonly: true, ..pod.volume(path, path) }];
            let id = pod.create(ContainerConfig { mounts, ..container("main", SLEEP) }).await;
            pod.start(&id).await.unwrap();
            let (_, error, code) = pod.node.exec(&id, &format!("ls {}/{id}", of_pod.display())).await;
            assert_eq!(code, 0, "{path}: {error}");
        }
    });
}

/// Shims outlive an upgrade, and those of earlier releases take a mount of type `cgroup` for cgroup v2.
#[test]
fn an_older_shim_gets_bind_mounts_for_cgroup_v1() {
    host::run(Cgroups::Machine, async {
        let mut pod = Pod::new().await;
        pod.node.runtime.close();
        let path = pod.node.config.root.join("sandboxes").join(&pod.sandbox).join("record.json");
        let record = fs::read_to_string(&path).unwrap().replace("checksum", "unknown");
        fs::write(&path, record.replace(r#","shim_completes_spec":true"#, "")).unwrap();
        pod.node.runtime = isopod_runtime::Runtime::open(pod.node.config.clone()).await.unwrap();
        let id = pod.create(container("main", SLEEP)).await;
        let spec = fs::read_to_string(pod.node.config.state.join("c").join(&id).join("config.json")).unwrap();
        let is_v2 = isopod_runtime::cgroup::Cgroups::detect().unwrap().is_v2();
        assert_eq!(spec.contains(r#""type":"cgroup""#), is_v2, "{spec}");
        pod.start(&id).await.unwrap();
    });
}

#[test]
fn devices_outside_dev_can_be_used() {
    host::run(Cgroups::Machine, async {
        let pod = Pod::new().await;
        for mounts in [Vec::new(), vec![pod.volume("/dev", "/dev")]] {
            let mut config = ContainerConfig { mounts, ..container("main", SLEEP) };
            config.devices = vec![device("/mnt/block")];
            security(&mut config).readonly_rootfs = true;
            let id = pod.create(config).await;
            pod.start(&id).await.unwrap();
            assert_eq!(pod.node.exec(&id, "head -c 3 /mnt/block | wc -c").await.0, "3\n");
        }
    });
}

#[test]
fn the_working_directory_is_created_inside_a_volume() {
    host::run(Cgroups::Machine, async {
        let pod = Pod::new().await;
        let mut config = container("main", SLEEP);
        config.mounts = vec![pod.volume("volume", "/data")];
        config.working_dir = "/data/a/b".into();
        pod.start(&pod.create(config).await).await.unwrap();
        assert!(pod.path("volume/a/b").is_dir());
    });
}

#[test]
fn hooks_run_in_order_in_their_namespaces() {
    host::run(Cgroups::Machine, async {
        let pod = Pod::new().await;
        let mut config = container("main", SLEEP);
        config.mounts = vec![pod.volume("out", "/out")];
        let add_hooks = |id: &str, hooks: serde_json::Value| {
            let path = pod.node.config.state.join("c").join(id).join("config.json");
            let mut spec: serde_json::Value = serde_json::from_slice(&fs::read(&path).unwrap()).unwrap();
            spec["hooks"] = hooks;
            fs::write(path, spec.to_string()).unwrap();
        };
        let hook = |script: String| serde_json::json!([{"path": "/bin/sh", "args": ["sh", "-c", script]}]);
        let note = |name: &str, dir: &str| {
            let namespace = "$(/bin/busybox readlink /proc/self/ns/mnt)";
            hook(format!("/bin/busybox cat > {dir}/{name}; echo {name} {namespace} >> {dir}/order"))
        };
        let out = pod.path("out").display().to_string();
        let id = pod.create(config.clone()).await;
        let mut hooks = serde_json::json!({"startContainer": note("startContainer", "/out")});
        for name in ["prestart", "createRuntime", "createContainer", "poststart"] {
            hooks[name] = note(name, &out);
        }
        add_hooks(&id, hooks);
        let pid = pod.start(&id).await.unwrap();
        let [host, own] = ["self", &pid].map(|pid| fs::read_link(format!("/proc/{pid}/ns/mnt")).unwrap());
        let (host, own) = (host.display(), own.display());
        assert_eq!(
            fs::read_to_string(pod.path("out/order")).unwrap(),
            format!(
                "prestart {host}\ncreateRuntime {host}\ncreateContainer {own}\nstartContainer {own}\npoststart {host}\n"
            )
        );
        let state: serde_json::Value =
            serde_json::from_slice(&fs::read(pod.path("out/createRuntime")).unwrap()).unwrap();
        assert_eq!((state["pid"].to_string(), &state["id"]), (pid, &serde_json::json!(id)));

        let id = pod.create(config).await;
        add_hooks(&id, serde_json::json!({"createContainer": hook("exit 3".into())}));
        let error = pod.start(&id).await.unwrap_err().message;
        assert!(error.contains("non-zero exit code: 3"), "{error}");
    });
}

/// Shims outlive an upgrade, and those that leave the root filesystem to libcontainer read specs in their own way.
#[test]
fn a_legacy_shim_gets_a_spec_that_it_understands() {
    host::run(Cgroups::Machine, async {
        let mut pod = Pod::new().await;
        pod.node.runtime.close();
        let path = pod.node.config.root.join("sandboxes").join(&pod.sandbox).join("record.json");
        let record = fs::read_to_string(&path).unwrap().replace("checksum", "unknown");
        fs::write(&path, record.replace(r#","shim_prepares_rootfs":true"#, "")).unwrap();
        pod.node.runtime = isopod_runtime::Runtime::open(pod.node.config.clone()).await.unwrap();
        let id = pod.create(pod.csi_node_plugin()).await;
        let spec = fs::read_to_string(pod.node.config.state.join("c").join(&id).join("config.json")).unwrap();
        for part in [r#""rootfsPropagation":"shared""#, r#""/dev/.node""#, r#""/dev/pts""#] {
            assert!(spec.contains(part), "{part}: {spec}");
        }
    });
}
