//! User namespaces: the pod's root user is unprivileged on the host, and file ownership looks unchanged. Needs root.

use std::fs;
use std::os::unix::fs::{MetadataExt, PermissionsExt, chown};
use std::path::Path;

use crate::support::{Node, container};
use isopod_cri::RuntimeService;
use isopod_cri::v1::*;
use isopod_runtime::{Runtime, Snapshotter};

const FIRST_HOST_ID: u32 = 20 << 16;

fn ids() -> Vec<IdMapping> {
    vec![IdMapping { host_id: FIRST_HOST_ID, container_id: 0, length: 1 << 16 }]
}

/// A sandbox with a user namespace, and other changes to its namespaces.
pub(crate) fn with_users(
    mut config: PodSandboxConfig,
    change: impl FnOnce(&mut NamespaceOption),
) -> PodSandboxConfig {
    let mut options = NamespaceOption {
        pid: NamespaceMode::Container as i32,
        userns_options: Some(UserNamespace { mode: NamespaceMode::Pod as i32, uids: ids(), gids: ids() }),
        ..NamespaceOption::default()
    };
    change(&mut options);
    config.linux.as_mut().unwrap().security_context =
        Some(LinuxSandboxSecurityContext { namespace_options: Some(options), ..Default::default() });
    config
}

fn mount(source: &Path, target: &str, ids: Vec<IdMapping>) -> Mount {
    Mount {
        container_path: target.to_owned(),
        host_path: source.display().to_string(),
        uid_mappings: ids.clone(),
        gid_mappings: ids,
        ..Mount::default()
    }
}

fn file(path: &Path, owner: u32, mode: u32) {
    fs::write(path, "old\n").unwrap();
    fs::set_permissions(path, fs::Permissions::from_mode(mode)).unwrap();
    chown(path, Some(owner), Some(owner)).unwrap();
}

/// The host process of a container's init.
async fn process(runtime: &Runtime, id: &str) -> String {
    let request = ContainerStatusRequest { container_id: id.to_owned(), verbose: true };
    let info = runtime.container_status(request).await.unwrap().info;
    let record: serde_json::Value = serde_json::from_str(&info["info"]).unwrap();
    record["pid"].to_string()
}

async fn exec(runtime: &Runtime, id: &str, script: &str) -> String {
    let cmd = vec!["sh".into(), "-c".into(), script.into()];
    let request = ExecSyncRequest { container_id: id.to_owned(), cmd, timeout: 20 };
    let answer = runtime.exec_sync(request).await.unwrap();
    String::from_utf8([answer.stdout, answer.stderr].concat()).unwrap()
}

#[tokio::test(flavor = "multi_thread")]
async fn pod_root_maps_to_an_unprivileged_host_user() {
    for snapshotter in [Snapshotter::Overlayfs, Snapshotter::Native] {
        check_owners(Node::open(|config| config.snapshotter = snapshotter).await).await;
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_container_in_a_user_namespace_is_in_the_cgroup_of_its_pod() {
    let node = Node::new().await;
    let sandbox = node.run_sandbox(&with_users(node.sandbox("pod"), |_| {})).await;
    let id = node.create(&sandbox, container("main", "exec sleep 1000")).await;
    node.start(&id).await;
    let cgroups = fs::read_to_string(format!("/proc/{}/cgroup", process(&node.runtime, &id).await)).unwrap();
    assert!(cgroups.contains(&format!("{}/pod/", node.cgroup)), "{cgroups}");
}

async fn check_owners(node: Node) {
    let sandbox = node.run_sandbox(&with_users(node.sandbox("pod"), |_| {})).await;
    let volume = node.dir.path().join("volume");
    fs::create_dir(&volume).unwrap();
    file(&volume.join("of-root"), 0, 0o600);
    file(&volume.join("of-a-user"), 1000, 0o600);
    file(&volume.join("of-others"), 70_000, 0o600);
    let mut config = container("main", "echo started > /dev/stdout; exec sleep 1000");
    config.mounts = vec![mount(&volume, "/mapped", ids()), mount(&volume, "/as-it-is", Vec::new())];
    let id = node.create(&sandbox, config).await;
    node.start(&id).await;
    node.until("the line is in the log", || node.log("main.log") == ["stdout F started"]).await;

    let status = fs::read_to_string(format!("/proc/{}/status", process(&node.runtime, &id).await)).unwrap();
    let owner = format!("\t{FIRST_HOST_ID}\t{FIRST_HOST_ID}\t{FIRST_HOST_ID}\t{FIRST_HOST_ID}\n");
    assert!(status.contains(&format!("Uid:{owner}")) && status.contains(&format!("Gid:{owner}")), "{status}");
    let run = async |script: &str| exec(&node.runtime, &id, script).await;
    assert_eq!(
        run("id -u; id -g; id -G; busybox awk '{print $1, $2, $3}' /proc/self/uid_map").await,
        format!("0\n0\n0\n0 {FIRST_HOST_ID} 65536\n")
    );

    // The root file system is root's, whether a file comes from the image or not, and so is what the runtime adds.
    assert_eq!(
        run("touch /new && echo more >> /etc/passwd; stat -c %u:%g / /new /etc/passwd /etc/group /work/dir \
             /etc/hosts /etc/resolv.conf /etc/hostname /dev/shm | busybox uniq -c | busybox tr -s ' '; \
             echo x > /dev/shm/x && echo x > /dev/null && head -c 1 /dev/zero | wc -c; hostname; \
             ls /proc/self/fd /sys/class/net /dev/mqueue /sys/fs/cgroup > /dev/null && echo mounted")
        .await,
        " 9 0:0\n1\npod\nmounted\n"
    );

    // So is what the image has in a volume of its own.
    let own = "stat -c %u:%a /srv/data /srv/data/seed /srv/none; echo > /srv/data/w && touch /srv/none/w && echo wrote";
    assert_eq!(run(own).await, "0:1777\n0:640\n0:755\nwrote\n");

    // A mapped volume has the owners that it has on the node, both ways.
    let look = "stat -c %u /D/of-root /D/of-a-user /D/of-others; for f in of-root of-a-user of-others; do \
        (echo new > /D/$f) 2>/dev/null && echo wrote; done";
    assert_eq!(run(&look.replace("/D", "/mapped")).await, "0\n1000\n65534\nwrote\nwrote\n");
    run("touch /mapped/made; chown 7:8 /mapped/made").await;
    let created_file = fs::metadata(volume.join("made")).unwrap();
    assert_eq!((created_file.uid(), created_file.gid()), (7, 8));
    assert_eq!(fs::read_to_string(volume.join("of-others")).unwrap(), "old\n");
    // One that is not mapped belongs to others: even what root of the node owns cannot be written.
    file(&volume.join("of-root"), 0, 0o644);
    assert_eq!(run(&look.replace("/D", "/as-it-is")).await, "65534\n65534\n65534\n");
    assert_eq!(
        run("cat /as-it-is/of-root; touch /as-it-is/x 2>/dev/null || echo denied").await,
        "old\ndenied\n"
    );
    assert_eq!(fs::read_to_string(volume.join("of-root")).unwrap(), "old\n");

    // Files in the container's writable layer belong to no host user.
    let written = if node.config.snapshotter == Snapshotter::Native { "rootfs/new" } else { "upper/new" };
    let written = node.config.root.join("containers").join(&id).join(written);
    assert_eq!(fs::metadata(written).unwrap().uid(), FIRST_HOST_ID);
    node.runtime.remove_pod_sandbox(RemovePodSandboxRequest { pod_sandbox_id: sandbox }).await.unwrap();
    let mounts = fs::read_to_string("/proc/self/mountinfo").unwrap();
    let dir = node.dir.path().to_str().unwrap();
    let left: Vec<&str> =
        mounts.lines().filter(|line| line.contains(dir) && !line.contains("/state/c ")).collect();
    assert!(left.is_empty(), "{left:?}");
}

#[tokio::test(flavor = "multi_thread")]
async fn user_namespace_supports_run_as_user_ttys_and_shared_pids() {
    let node = Node::new().await;
    let mut config = with_users(node.sandbox("pod"), |options| options.pid = NamespaceMode::Pod as i32);
    config.linux.as_mut().unwrap().sysctls = [
        ("kernel.shm_rmid_forced".to_owned(), "1".to_owned()),
        ("net.ipv4.ip_local_port_range".to_owned(), "2000\t3000".to_owned()),
    ]
    .into();
    let sandbox = node.run_sandbox(&config).await;
    let of_pod = |mut config: ContainerConfig, change: &dyn Fn(&mut LinuxContainerSecurityContext)| {
        let security = config.linux.as_mut().unwrap().security_context.as_mut().unwrap();
        security.namespace_options.as_mut().unwrap().pid = NamespaceMode::Pod as i32;
        change(security);
        config
    };
    let user = |security: &mut LinuxContainerSecurityContext| {
        security.run_as_user = Some(Int64Value { value: 1000 });
        security.run_as_group = Some(Int64Value { value: 2000 });
        security.supplemental_groups = vec![3000];
        security.supplemental_groups_policy = SupplementalGroupsPolicy::Strict as i32;
        security.no_new_privs = true;
    };
    let id = node.create(&sandbox, of_pod(container("main", "exec sleep 1000"), &user)).await;
    node.start(&id).await;
    let run = async |script: &str| exec(&node.runtime, &id, script).await;
    assert_eq!(run("id -u; id -g; id -G; echo x > /dev/stdout").await, "1000\n2000\n2000 3000\nx\n");
    assert_eq!(run("echo $(busybox grep Groups: /proc/self/status)").await, "Groups: 2000 3000\n");
    assert_eq!(run("cat /proc/1/comm; ls /proc/1/root/ 2>&1 | busybox grep -c denied").await, "pause\n1\n");
    let sysctls = "cat /proc/sys/kernel/shm_rmid_forced /proc/sys/net/ipv4/ip_local_port_range";
    assert_eq!(run(sysctls).await, "1\n2000\t3000\n");

    let mut terminal = of_pod(
        container("terminal", "tty; stat -c %u $(tty); echo x > /dev/console && echo console"),
        &|_| {},
    );
    terminal.tty = true;
    let terminal = node.create(&sandbox, terminal).await;
    node.start(&terminal).await;
    assert_eq!(node.wait_exit(&terminal).await.exit_code, 0);
    let log = node.log("terminal.log").join("|").replace("stdout F ", "").replace('\r', "");
    assert_eq!(log, "/dev/pts/0|0|x|console");

    // Privileged in its own namespaces only, without access to the host's disks or kernel.
    let privileged = of_pod(
        container(
            "privileged",
            "mount -t tmpfs none /tmp && echo mounted; busybox ip link add d0 type dummy 2>/dev/null; \
             for disk in $(busybox find /dev -type b); do head -c 1 $disk 2>/dev/null && echo read; done; \
             (echo 1 > /proc/sys/vm/drop_caches) 2>/dev/null || echo denied; \
             (echo x > /proc/sysrq-trigger) 2>/dev/null || echo denied",
        ),
        &|security| security.privileged = true,
    );
    let privileged = node.create(&sandbox, privileged).await;
    node.start(&privileged).await;
    node.wait_exit(&privileged).await;
    let log = node.log("privileged.log").join("|").replace("stdout F ", "");
    assert_eq!(log, "mounted|denied|denied");
}

#[tokio::test(flavor = "multi_thread")]
async fn user_namespace_pod_survives_a_runtime_restart() {
    let node = Node::new().await;
    let sandbox = node.run_sandbox(&with_users(node.sandbox("pod"), |_| {})).await;
    let id = node.create(&sandbox, container("main", "exec sleep 1000")).await;
    node.start(&id).await;
    node.runtime.close();
    let again = Runtime::open(node.config.clone()).await.unwrap();
    assert_eq!(exec(&again, &id, "id -u; touch /x; stat -c %u /x").await, "0\n0\n");
    // A container that is started now is in the same namespaces.
    let request = CreateContainerRequest {
        pod_sandbox_id: sandbox.clone(),
        config: Some(container("late", "exec sleep 1000")),
        sandbox_config: None,
    };
    let late = again.create_container(request).await.unwrap().container_id;
    again.start_container(StartContainerRequest { container_id: late.clone() }).await.unwrap();
    let namespaces = async |id: &str| {
        let pid = process(&again, id).await;
        ["user", "net", "ipc", "uts"].map(|kind| fs::read_link(format!("/proc/{pid}/ns/{kind}")).unwrap())
    };
    assert_eq!(namespaces(&id).await, namespaces(&late).await);
    assert_ne!(namespaces(&id).await[0], fs::read_link("/proc/self/ns/user").unwrap());
    again.remove_pod_sandbox(RemovePodSandboxRequest { pod_sandbox_id: sandbox }).await.unwrap();
}

#[tokio::test(flavor = "multi_thread")]
async fn user_namespace_requests_that_cannot_be_honored_are_refused() {
    let node = Node::new().await;
    let status = node.runtime.status(StatusRequest { verbose: true }).await.unwrap();
    assert!(status.runtime_handlers[0].features.unwrap().user_namespaces, "{:?}", status.info);
    let run = async |runtime: &Runtime, config: PodSandboxConfig| {
        let request = RunPodSandboxRequest { config: Some(config), runtime_handler: String::new() };
        runtime.run_pod_sandbox(request).await.map_err(|e| e.message)
    };
    let network = |options: &mut NamespaceOption| options.network = NamespaceMode::Node as i32;
    let error = run(&node.runtime, with_users(node.sandbox("host"), network)).await.unwrap_err();
    assert_eq!(error, "a pod with a user namespace cannot use host namespaces");

    let sandbox = node.run_sandbox(&with_users(node.sandbox("pod"), |_| {})).await;
    let create = async |change: &dyn Fn(&mut ContainerConfig)| {
        let mut config = container("main", "exec sleep 1000");
        change(&mut config);
        let request = CreateContainerRequest {
            pod_sandbox_id: sandbox.clone(),
            config: Some(config),
            sandbox_config: None,
        };
        node.runtime
            .create_container(request)
            .await
            .map(|response| response.container_id)
            .map_err(|e| e.message)
    };
    let foreign_user = |config: &mut ContainerConfig| {
        let security = config.linux.as_mut().unwrap().security_context.as_mut().unwrap();
        security.run_as_user = Some(Int64Value { value: 65_536 });
    };
    let error = create(&foreign_user).await.unwrap_err();
    assert_eq!(error, "user 65536 is outside the 65536 IDs of the pod's user namespace");
    let other = vec![IdMapping { host_id: 1 << 16, container_id: 0, length: 1 << 16 }];
    let foreign_ids =
        |config: &mut ContainerConfig| config.mounts = vec![mount(Path::new("/etc"), "/etc", other.clone())];
    let error = create(&foreign_ids).await.unwrap_err();
    assert_eq!(error, "the ID mappings of a mount must match the pod's user namespace");
    // A filesystem without idmapped mounts is named in the error, and the container does not start.
    let id =
        create(&|config| config.mounts = vec![mount(Path::new("/proc/bus"), "/bus", ids())]).await.unwrap();
    let started = node.runtime.start_container(StartContainerRequest { container_id: id }).await;
    let error = started.unwrap_err().message;
    assert!(error.contains("the filesystem of /proc/bus does not support idmapped mounts"), "{error}");

    let directory = node.dir.path().join("runtimes");
    std::fs::create_dir(&directory).unwrap();
    std::fs::write(directory.join("crun"), "").unwrap();
    let mut config = node.config.clone();
    (config.root, config.state) = (node.dir.path().join("other"), node.dir.path().join("other-state"));
    config.handlers = isopod_runtime::Handlers::of(directory);
    let other = Runtime::open(config.clone()).await.unwrap();
    let handlers = other.status(StatusRequest { verbose: false }).await.unwrap().runtime_handlers;
    let can =
        handlers.iter().map(|handler| (handler.name.as_str(), handler.features.unwrap().user_namespaces));
    assert_eq!(can.collect::<Vec<_>>(), [("", true), ("runc", true), ("crun", false)]);
    let request = RunPodSandboxRequest {
        config: Some(with_users(node.sandbox("other"), |_| {})),
        runtime_handler: "crun".to_owned(),
    };
    let error = other.run_pod_sandbox(request).await.unwrap_err().message;
    other.close();
    isopod_runtime::purge(&config.root, &config.state).unwrap();
    assert!(error.starts_with("user namespaces are not supported here: "), "{error}");
}
