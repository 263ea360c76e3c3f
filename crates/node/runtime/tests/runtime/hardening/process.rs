//! What a container's processes inherit from the runtime: its binary, keyring, capabilities and groups.
#![allow(unsafe_code, reason = "keyctl has no safe wrapper")]

use std::os::unix::fs::PermissionsExt;

use isopod_cri::RuntimeService;
use isopod_cri::v1::*;
use nix::libc;

use super::{SLEEP, security, try_start};
use crate::support::{Node, container};

#[tokio::test(flavor = "multi_thread")]
async fn a_container_cannot_execute_the_runtime_binary() {
    let node = Node::new().await;
    let sandbox = node.run_sandbox(&node.sandbox("pod")).await;
    let script = node.dir.path().join("script");
    std::fs::write(&script, "#!/proc/self/exe\n").unwrap();
    std::fs::set_permissions(&script, std::fs::Permissions::from_mode(0o755)).unwrap();
    let mut config = container("main", SLEEP);
    let host_path = script.display().to_string();
    config.mounts.push(Mount { container_path: "/script".into(), host_path, ..Mount::default() });
    let running = node.create(&sandbox, config.clone()).await;
    node.start(&running).await;
    for program in ["/proc/self/exe", "/script"] {
        let cmd = vec![program.to_owned()];
        let id = node.create(&sandbox, ContainerConfig { command: cmd.clone(), ..config.clone() }).await;
        let error = try_start(&node, &id).await.unwrap_err();
        assert!(error.contains("permission denied"), "{program}: {error}");
        let request = ExecSyncRequest { container_id: running.clone(), cmd, timeout: 10 };
        let error = node.runtime.exec_sync(request).await.unwrap_err().message;
        assert!(error.contains("permission denied"), "{program}: {error}");
    }
}

/// The init process of a shared PID namespace is a fork of the shim, which `SYS_PTRACE` lets a container inspect.
#[tokio::test(flavor = "multi_thread")]
async fn a_container_cannot_change_the_runtime_binary() {
    let programs = tempfile::tempdir_in("/var/tmp").unwrap();
    let shim = programs.path().join("shim");
    // A descriptor for writing that another test's fork inherited would make the file busy.
    let mut copy = std::process::Command::new("cp");
    assert!(copy.arg(env!("CARGO_BIN_EXE_isopod-shim")).arg(&shim).status().unwrap().success());
    let node = Node::open(|config| config.shim_exe.clone_from(&shim)).await;
    let options = NamespaceOption { pid: NamespaceMode::Pod as i32, ..NamespaceOption::default() };
    let mut pod = node.sandbox("pod");
    pod.linux.as_mut().unwrap().security_context =
        Some(LinuxSandboxSecurityContext { namespace_options: Some(options.clone()), ..Default::default() });
    let sandbox = node.run_sandbox(&pod).await;
    let mut config = container("main", SLEEP);
    security(&mut config).namespace_options = Some(options);
    security(&mut config).privileged = true;
    let id = node.create(&sandbox, config).await;
    node.start(&id).await;
    let before = std::fs::metadata(&shim).unwrap().permissions();
    let script = "mount -o remount,bind,rw /proc/1/exe; : > /tmp/exe; \
        mount -o bind /proc/1/exe /tmp/exe && echo bound; busybox chmod 700 /proc/1/exe";
    let (out, err, _) = node.exec(&id, script).await;
    assert!(out.is_empty() && err.contains("chmod: /proc/1/exe: Read-only file system"), "{out}{err}");
    assert_eq!(std::fs::metadata(&shim).unwrap().permissions(), before);
}

/// A session keyring belongs to a thread and to those that it starts, so the test has no other workers.
#[tokio::test]
async fn a_container_has_its_own_session_keyring() {
    const POSSESSOR_ONLY: libc::c_ulong = 0x3f00_0000;
    // SAFETY: the calls take numbers, a null name, and C strings with their lengths.
    unsafe {
        let anonymous = std::ptr::null::<libc::c_char>();
        let session = libc::syscall(libc::SYS_keyctl, libc::KEYCTL_JOIN_SESSION_KEYRING, anonymous);
        let (kind, name, payload) = (c"user".as_ptr(), c"key-of-the-node".as_ptr(), c"x".as_ptr());
        let key = libc::syscall(libc::SYS_add_key, kind, name, payload, 1usize, session);
        assert_eq!(libc::syscall(libc::SYS_keyctl, libc::KEYCTL_SETPERM, key, POSSESSOR_ONLY), 0);
    }
    assert!(std::fs::read_to_string("/proc/keys").unwrap().contains("key-of-the-node"));
    let node = Node::new().await;
    let sandbox = node.run_sandbox(&node.sandbox("pod")).await;
    let mut config =
        container("main", "cat /proc/keys > /tmp/new; busybox mv /tmp/new /tmp/keys; exec sleep 1000");
    security(&mut config).masked_paths.clear();
    let id = node.create(&sandbox, config).await;
    node.start(&id).await;
    node.until_exec(&id, "ls /tmp", "keys\n").await;
    for seen in ["/tmp/keys", "/proc/keys"] {
        let keys = node.exec(&id, &format!("cat {seen}")).await.0;
        assert!(!keys.contains("key-of-the-node"), "{seen}: {keys}");
        // A second one would be that of the exec.
        assert_eq!(keys.matches(&format!("_ses.{id}")).count(), 1, "{seen}: {keys}");
    }
}

/// What the container's first process and an exec print for a script.
async fn printed_by_both(
    node: &Node,
    script: &str,
    change: fn(&mut LinuxContainerSecurityContext),
) -> [String; 2] {
    let sandbox = node.run_sandbox(&node.sandbox("pod")).await;
    let mut config =
        container("main", &format!("{script} > /tmp/new; busybox mv /tmp/new /tmp/first; {SLEEP}"));
    change(security(&mut config));
    let id = node.create(&sandbox, config).await;
    node.start(&id).await;
    node.until_exec(&id, "ls /tmp", "first\n").await;
    [node.exec(&id, "cat /tmp/first").await.0, node.exec(&id, script).await.0]
}

#[tokio::test(flavor = "multi_thread")]
async fn processes_have_no_inheritable_capabilities() {
    let node = Node::new().await;
    let printed = printed_by_both(&node, "busybox grep CapInh /proc/self/status", |_| ()).await;
    assert_eq!(printed, ["CapInh:\t0000000000000000\n"; 2]);
}

/// Otherwise a setgid program would shed the group, and with it the denials that files have for that group.
#[tokio::test(flavor = "multi_thread")]
async fn the_primary_group_is_also_a_supplementary_group() {
    let node = Node::new().await;
    let printed = printed_by_both(&node, "busybox grep Groups /proc/self/status", |security| {
        security.run_as_user = Some(Int64Value { value: 2000 });
        security.run_as_group = Some(Int64Value { value: 3000 });
    })
    .await;
    assert_eq!(printed.each_ref().map(|line| line.trim_end()), ["Groups:\t3000"; 2]);
}

#[tokio::test(flavor = "multi_thread")]
async fn the_output_of_a_synchronous_exec_is_bounded() {
    let node = Node::new().await;
    let sandbox = node.run_sandbox(&node.sandbox("pod")).await;
    let id = node.create(&sandbox, container("main", SLEEP)).await;
    node.start(&id).await;
    let write = "dd if=/dev/zero bs=1M count=9 status=none";
    let (out, err, code) = node.exec(&id, &format!("{write}; {write} >&2")).await;
    assert_eq!((out.len(), err.len(), code), (8 << 20, 8 << 20, 0));
}

#[tokio::test(flavor = "multi_thread")]
async fn an_empty_localhost_seccomp_profile_is_refused() {
    let node = Node::new().await;
    let sandbox = node.run_sandbox(&node.sandbox("pod")).await;
    let mut config = container("main", SLEEP);
    let profile_type = security_profile::ProfileType::Localhost as i32;
    security(&mut config).seccomp = Some(SecurityProfile { profile_type, localhost_ref: String::new() });
    let request =
        CreateContainerRequest { pod_sandbox_id: sandbox, config: Some(config), sandbox_config: None };
    let error = node.runtime.create_container(request).await.unwrap_err().message;
    assert!(error.contains("seccomp profile"), "{error}");
}
