//! Seccomp profiles in files on the node, in the formats that real tools write. Needs root.

use crate::support::{Node, container};
use isopod_cri::RuntimeService;
use isopod_cri::v1::*;
use serde_json::{Value, json};

/// What busybox's shell needs to start and to run a few applets.
const SHELL: &str = "access arch_prctl brk clone close dup2 execve exit_group fcntl fstat getcwd getegid geteuid \
    getgid getpid getppid getrandom getuid ioctl mmap mprotect munmap newfstatat openat prctl prlimit64 read readlink \
    readlinkat rseq rt_sigaction rt_sigprocmask rt_sigreturn set_robust_list set_tid_address setgid setuid stat \
    uname wait4 write";

fn allow(names: &str) -> Value {
    json!({"names": names.split_whitespace().collect::<Vec<_>>(), "action": "SCMP_ACT_ALLOW"})
}

/// Runs a script under a profile, and returns what it printed.
async fn run(
    profile: &Value,
    script: &str,
    change: impl FnOnce(&mut LinuxContainerSecurityContext),
) -> Result<String, isopod_cri::Error> {
    let node = Node::new().await;
    let sandbox = node.run_sandbox(&node.sandbox("pod")).await;
    let path = node.dir.path().join("profile.json");
    std::fs::write(&path, profile.to_string()).unwrap();
    let mut config = container("main", &format!("exec 2>&1; {script}"));
    let security = config.linux.as_mut().unwrap().security_context.as_mut().unwrap();
    security.seccomp = Some(SecurityProfile {
        profile_type: security_profile::ProfileType::Localhost as i32,
        localhost_ref: path.display().to_string(),
    });
    change(security);
    let request =
        CreateContainerRequest { pod_sandbox_id: sandbox, config: Some(config), sandbox_config: None };
    let id = node.runtime.create_container(request).await?.container_id;
    let request = StartContainerRequest { container_id: id.clone() };
    node.runtime.start_container(request).await?;
    node.wait_exit(&id).await;
    Ok(node.log("main.log").join("\n").replace("stdout F ", ""))
}

/// The security-profiles-operator records the program's calls and adds those of runc, not those of this runtime.
#[tokio::test(flavor = "multi_thread")]
async fn a_recorded_allowlist_needs_no_calls_for_the_runtime() {
    let profile = json!({
        "defaultAction": "SCMP_ACT_ERRNO",
        "architectures": ["SCMP_ARCH_X86_64"],
        "flags": ["SECCOMP_FILTER_FLAG_LOG"],
        "syscalls": [allow(SHELL), allow("capget capset no_such_call")],
    });
    for no_new_privs in [false, true] {
        let as_user = |security: &mut LinuxContainerSecurityContext| {
            security.run_as_username = "web".into();
            security.no_new_privs = no_new_privs;
        };
        let said = run(&profile, "id -u; busybox mkdir /tmp/x", as_user).await.unwrap();
        assert_eq!(said, "1000\nmkdir: can't create directory '/tmp/x': Operation not permitted");
    }
}

/// Libraries fall back to older calls on ENOSYS only, and a profile cannot list calls that are newer than itself.
#[tokio::test(flavor = "multi_thread")]
async fn calls_newer_than_the_profile_fail_with_enosys() {
    let older = "access arch_prctl brk close dup2 execve exit_group fcntl fstat getcwd getgid getpid getppid getuid \
        mmap mprotect munmap newfstatat openat prctl read readlink rt_sigaction setgid setuid stat uname write";
    let profile = json!({"defaultAction": "SCMP_ACT_ERRNO", "syscalls": [allow(older)]});
    let said = run(&profile, "exec unshare true", |security| security.no_new_privs = true).await.unwrap();
    assert!(said.ends_with("Function not implemented"), "{said}");
}

/// `value` is the mask, and `valueTwo` what the masked argument is compared with.
#[tokio::test(flavor = "multi_thread")]
async fn masked_comparisons_use_value_as_the_mask() {
    let deny_fifos = json!({
        "names": ["mknodat"],
        "action": "SCMP_ACT_ERRNO",
        "errnoRet": 13,
        "args": [{"index": 2, "value": 0o170_000, "valueTwo": 0o010_000, "op": "SCMP_CMP_MASKED_EQ"}],
    });
    let profile = json!({"defaultAction": "SCMP_ACT_ALLOW", "syscalls": [deny_fifos]});
    let no_flags = json!({
        "names": ["unshare"],
        "action": "SCMP_ACT_ERRNO",
        "args": [{"index": 0, "value": 0x1000_0000, "op": "SCMP_CMP_MASKED_EQ"}],
    });
    let said = run(&profile, "mknod /tmp/p p; mknod /tmp/b b 7 0", |_| {}).await.unwrap();
    assert_eq!(said, "mknod: /tmp/p: Permission denied");
    let profile = json!({"defaultAction": "SCMP_ACT_ALLOW", "syscalls": [no_flags]});
    let said = run(&profile, "unshare -U echo with; unshare echo without", |_| {}).await.unwrap();
    assert_eq!(said, "with\nunshare: unshare(0x0): Operation not permitted");
}

#[tokio::test(flavor = "multi_thread")]
async fn conditions_of_a_docker_profile_are_evaluated() {
    let profile = json!({
        "defaultAction": "SCMP_ACT_ERRNO",
        "defaultErrnoRet": 1,
        "archMap": [
            {"architecture": "SCMP_ARCH_X86_64", "subArchitectures": ["SCMP_ARCH_X86", "SCMP_ARCH_X32"]},
            {"architecture": "SCMP_ARCH_RISCV64", "subArchitectures": null},
        ],
        "syscalls": [
            allow(SHELL),
            allow("capget capset"),
            {"name": "mkdir", "action": "SCMP_ACT_ALLOW", "args": null, "comment": "", "includes": {}, "excludes": {}},
            {"names": ["rmdir"], "action": "SCMP_ACT_ALLOW", "includes": {"caps": ["CAP_SYS_ADMIN"]}},
        ],
    });
    let said = run(&profile, "busybox mkdir /tmp/x; busybox rmdir /tmp/x", |_| {}).await.unwrap();
    assert_eq!(said, "rmdir: '/tmp/x': Operation not permitted");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_profile_that_cannot_be_enforced_is_refused() {
    let notify = json!({"names": ["mkdir"], "action": "SCMP_ACT_NOTIFY"});
    let profile =
        json!({"defaultAction": "SCMP_ACT_ALLOW", "listenerPath": "/run/agent", "syscalls": [notify]});
    let error = run(&profile, "true", |_| {}).await.unwrap_err().message;
    assert!(error.contains("SCMP_ACT_NOTIFY is not supported"), "{error}");
    let error = run(&json!({"defaultAction": "ALLOW"}), "true", |_| {}).await.unwrap_err().message;
    assert!(error.contains("profile.json: unknown variant `ALLOW`"), "{error}");
}

#[tokio::test(flavor = "multi_thread")]
async fn exec_has_the_same_filter_as_the_first_process() {
    let node = Node::new().await;
    let sandbox = node.run_sandbox(&node.sandbox("pod")).await;
    let deny_without_newuser = json!({
        "names": ["unshare"],
        "action": "SCMP_ACT_ERRNO",
        "args": [{"index": 0, "value": 0x1000_0000, "op": "SCMP_CMP_MASKED_EQ"}],
    });
    let path = node.dir.path().join("profile.json");
    let profile = json!({"defaultAction": "SCMP_ACT_ALLOW", "syscalls": [deny_without_newuser]});
    std::fs::write(&path, profile.to_string()).unwrap();
    let mut config = container("main", "exec sleep 1000");
    config.linux.as_mut().unwrap().security_context.as_mut().unwrap().seccomp = Some(SecurityProfile {
        profile_type: security_profile::ProfileType::Localhost as i32,
        localhost_ref: path.display().to_string(),
    });
    let id = node.create(&sandbox, config).await;
    node.start(&id).await;
    assert_eq!(node.exec(&id, "unshare -U echo with; unshare echo without").await.0, "with\n");
}
