//! Whole OCI specs, compared with what containerd generates for the same configuration.

use isopod_cri::v1::{LinuxContainerConfig, Mount};

use super::*;

/// The spec of a container with volumes at these paths. `v1_groups` is for a shim that cannot mount cgroups.
fn spec(privileged: bool, volumes: &[&str], v1_groups: &[&str]) -> Value {
    let mount =
        |path: &&str| Mount { container_path: (*path).into(), host_path: "/".into(), ..Mount::default() };
    let security = LinuxContainerSecurityContext { privileged, ..Default::default() };
    let container = ContainerConfig {
        command: vec!["sh".into()],
        mounts: volumes.iter().map(mount).collect(),
        linux: Some(LinuxContainerConfig { security_context: Some(security), ..Default::default() }),
        ..ContainerConfig::default()
    };
    let node = Node {
        capabilities: caps::all(),
        swap_accounting: true,
        cgroup_v2: v1_groups.is_empty(),
        hugetlb: false,
        seccomp: true,
        kernel: (6, 1),
        oom_score: 0,
        nested: None,
    };
    let groups = v1_groups.iter().map(|name| ((*name).to_owned(), PathBuf::from("/group"))).collect();
    let input = Input {
        container: &container,
        sandbox: &PodSandboxConfig::default(),
        image: &ImageConfig::default(),
        user: &User { uid: 0, gid: 0, groups: Vec::new(), home: "/root".into() },
        node: &node,
        hostname: "pod".into(),
        rootfs: "/rootfs".into(),
        cgroup: "/pod/container".into(),
        namespaces: Namespaces::default(),
        files: [("/etc/hostname", PathBuf::from("/hostname"))].into(),
        shm: "/shm".into(),
        cgroup_mounts: CgroupMounts { places: "/places".into(), groups },
        image_mounts: Vec::new(),
        volumes: Vec::new(),
        staging: Staging::None,
        users: None,
        legacy_shim: false,
        finds_home: v1_groups.is_empty(),
    };
    build(&input).unwrap().0
}

/// The targets in their order; those of volumes end with `*`.
fn targets(volumes: &[&str], v1_groups: &[&str]) -> String {
    let spec = spec(false, volumes, v1_groups);
    let show = |mount: &Value| {
        format!("{}{}", mount["destination"].as_str().unwrap(), if mount["source"] == "/" { "*" } else { "" })
    };
    spec["mounts"].as_array().unwrap().iter().map(show).collect::<Vec<_>>().join(" ")
}

#[test]
fn volumes_follow_the_default_filesystems_with_parents_first() {
    assert_eq!(
        targets(&["/z/z", "/z", "/a/", "/etc/hostname"], &[]),
        "/proc /dev /dev/pts /dev/mqueue /sys /sys/fs/cgroup /z* /a* /z/z* /etc/hostname* /dev/shm"
    );
    assert_eq!(targets(&["/dev"], &[]), "/proc /sys /sys/fs/cgroup /dev* /etc/hostname /dev/shm");
}

#[test]
fn a_volume_replaces_or_covers_the_containers_cgroups() {
    let check = |volume, v1_groups: &[&str], expected: &str| {
        assert_eq!(targets(&[volume], v1_groups), format!("/proc /dev /dev/pts /dev/mqueue {expected}"));
    };
    check("/sys", &[], "/sys/fs/cgroup /sys* /etc/hostname /dev/shm");
    check("/sys", &["cpu"], "/sys/fs/cgroup /sys/fs/cgroup/cpu /sys* /etc/hostname /dev/shm");
    check("/sys/fs", &[], "/sys /sys/fs/cgroup /sys/fs* /etc/hostname /dev/shm");
    check("/sys/fs/cgroup/", &[], "/sys /etc/hostname /dev/shm /sys/fs/cgroup*");
    check("/sys/fs/cgroup", &["cpu"], "/sys /etc/hostname /dev/shm /sys/fs/cgroup*");
}

#[test]
fn cgroups_are_writable_only_in_a_privileged_container() {
    for (privileged, access) in [(false, "ro"), (true, "rw")] {
        let options = ["nosuid", "noexec", "nodev", "relatime", access];
        assert_eq!(
            spec(privileged, &[], &[])["mounts"][5],
            json!({"destination": "/sys/fs/cgroup", "type": "cgroup", "source": "cgroup", "options": options})
        );
    }
}

#[test]
fn home_is_left_to_the_oci_runtime_if_a_volume_has_the_passwd_file() {
    let has_home = |volume, v1_groups: &[&str]| {
        spec(false, &[volume], v1_groups)["process"]["env"].as_array().unwrap().contains(&json!("HOME=/root"))
    };
    assert_eq!(["/etc/passwd", "/etc", "/etc/ssl"].map(|volume| has_home(volume, &[])), [false, false, true]);
    assert!(has_home("/etc/passwd", &["cpu"]), "an older shim does not look it up");
}

#[test]
fn an_ordinary_container_cannot_open_the_hosts_console() {
    let spec = spec(false, &[], &[]);
    let rules = spec["linux"]["resources"]["devices"].as_array().unwrap().iter();
    let minors: Vec<_> = rules.filter(|rule| rule["major"] == 5).map(|rule| rule["minor"].as_u64()).collect();
    assert_eq!(minors, [Some(0), Some(2)]);
}
