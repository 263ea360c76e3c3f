//! Selects the seccomp profile: the default (an allowlist), unconfined, or a file on the node.
//!
//! The lists match the default profiles of containerd and Docker: system calls that programs commonly use and that the
//! kernel restricts by namespace or owner. Others are allowed together with the capability that guards them.

use caps::{Capability, CapsHashSet};
use isopod_cri::v1::security_profile::ProfileType;
use isopod_cri::v1::{LinuxContainerSecurityContext, SecurityProfile};
use serde_json::{Value, json};

use super::{Node, seccomp_file, security};
use crate::Error;

const ALLOWED: &str = "accept accept4 access adjtimex alarm arch_prctl bind brk cachestat capget capset chdir \
    chmod chown chown32 clock_adjtime clock_adjtime64 clock_getres clock_getres_time64 clock_gettime \
    clock_gettime64 clock_nanosleep clock_nanosleep_time64 close close_range connect copy_file_range creat dup \
    dup2 dup3 epoll_create epoll_create1 epoll_ctl epoll_ctl_old epoll_pwait epoll_pwait2 epoll_wait \
    epoll_wait_old eventfd eventfd2 execve execveat exit exit_group faccessat faccessat2 fadvise64 \
    fadvise64_64 fallocate fanotify_mark fchdir fchmod fchmodat fchmodat2 fchown fchown32 fchownat fcntl \
    fcntl64 fdatasync fgetxattr flistxattr flock fork fremovexattr fsetxattr fstat fstat64 fstatat64 fstatfs \
    fstatfs64 fsync ftruncate ftruncate64 futex futex_requeue futex_time64 futex_wait futex_waitv futex_wake \
    futimesat get_robust_list get_thread_area getcpu getcwd getdents getdents64 getegid getegid32 geteuid \
    geteuid32 getgid getgid32 getgroups getgroups32 getitimer getpeername getpgid getpgrp getpid getppid \
    getpriority getrandom getresgid getresgid32 getresuid getresuid32 getrlimit getrusage getsid getsockname \
    getsockopt gettid gettimeofday getuid getuid32 getxattr getxattrat inotify_add_watch inotify_init \
    inotify_init1 inotify_rm_watch io_cancel io_destroy io_getevents io_pgetevents io_pgetevents_time64 \
    io_setup io_submit ioctl ioprio_get ioprio_set ipc kill landlock_add_rule landlock_create_ruleset \
    landlock_restrict_self lchown lchown32 lgetxattr link linkat listen listmount listxattr listxattrat \
    llistxattr _llseek lremovexattr lseek lsetxattr lsm_get_self_attr lsm_list_modules lsm_set_self_attr lstat \
    lstat64 madvise map_shadow_stack membarrier \
    memfd_create memfd_secret mincore mkdir mkdirat mknod mknodat mlock mlock2 mlockall mmap mmap2 modify_ldt \
    mprotect mq_getsetattr mq_notify mq_open mq_timedreceive mq_timedreceive_time64 mq_timedsend \
    mq_timedsend_time64 mq_unlink mremap mseal msgctl msgget msgrcv msgsnd msync munlock munlockall munmap \
    name_to_handle_at nanosleep newfstatat _newselect open openat openat2 pause pidfd_open \
    pidfd_send_signal pipe pipe2 pkey_alloc pkey_free pkey_mprotect poll ppoll ppoll_time64 prctl pread64 \
    preadv preadv2 prlimit64 process_mrelease pselect6 pselect6_time64 pwrite64 pwritev pwritev2 read \
    readahead readlink readlinkat readv recv recvfrom recvmmsg recvmmsg_time64 recvmsg remap_file_pages \
    removexattr removexattrat rename renameat renameat2 restart_syscall riscv_hwprobe rmdir rseq \
    rt_sigaction rt_sigpending rt_sigprocmask rt_sigqueueinfo rt_sigreturn rt_sigsuspend rt_sigtimedwait \
    rt_sigtimedwait_time64 rt_tgsigqueueinfo sched_get_priority_max sched_get_priority_min \
    sched_getaffinity sched_getattr sched_getparam sched_getscheduler sched_rr_get_interval \
    sched_rr_get_interval_time64 sched_setaffinity sched_setattr sched_setparam sched_setscheduler \
    sched_yield seccomp select semctl semget semop semtimedop semtimedop_time64 send sendfile sendfile64 \
    sendmmsg sendmsg sendto set_robust_list set_thread_area set_tid_address setfsgid setfsgid32 setfsuid \
    setfsuid32 setgid setgid32 setgroups setgroups32 setitimer setpgid setpriority setregid setregid32 \
    setresgid setresgid32 setresuid setresuid32 setreuid setreuid32 setrlimit setsid setsockopt setuid \
    setuid32 setxattr setxattrat shmat shmctl shmdt shmget shutdown sigaltstack signalfd signalfd4 sigprocmask \
    sigreturn socketcall socketpair splice stat stat64 statfs statfs64 statmount statx symlink symlinkat sync \
    sync_file_range syncfs sysinfo tee tgkill time timer_create timer_delete timer_getoverrun timer_gettime \
    timer_gettime64 timer_settime timer_settime64 timerfd_create timerfd_gettime timerfd_gettime64 \
    timerfd_settime timerfd_settime64 times tkill truncate truncate64 ugetrlimit umask uname unlink unlinkat \
    uretprobe utime utimensat utimensat_time64 utimes vfork vmsplice wait4 waitid waitpid write writev \
    process_vm_readv process_vm_writev ptrace";

/// Calls that only 32-bit ARM has. No program of that architecture starts without `set_tls`.
const ALLOWED_ON_ARM: &str =
    "arm_fadvise64_64 arm_sync_file_range breakpoint cacheflush set_tls sync_file_range2";

/// System calls that are allowed only with a capability.
const GUARDED: &[(Capability, &str)] = &[
    (Capability::CAP_DAC_READ_SEARCH, "open_by_handle_at"),
    (
        Capability::CAP_SYS_ADMIN,
        "bpf clone clone3 fanotify_init fsconfig fsmount fsopen fspick lookup_dcookie mount mount_setattr \
         move_mount open_tree perf_event_open quotactl quotactl_fd setdomainname sethostname setns syslog \
         umount umount2 unshare",
    ),
    (Capability::CAP_SYS_BOOT, "reboot"),
    (Capability::CAP_SYS_CHROOT, "chroot"),
    (Capability::CAP_SYS_MODULE, "delete_module finit_module init_module"),
    (Capability::CAP_SYS_PACCT, "acct"),
    (Capability::CAP_SYS_PTRACE, "kcmp pidfd_getfd process_madvise"),
    (Capability::CAP_SYS_RAWIO, "ioperm iopl"),
    (Capability::CAP_SYS_TIME, "clock_settime clock_settime64 settimeofday stime"),
    (Capability::CAP_SYS_TTY_CONFIG, "vhangup"),
    (Capability::CAP_SYS_NICE, "get_mempolicy mbind set_mempolicy set_mempolicy_home_node"),
    (Capability::CAP_SYSLOG, "syslog"),
    (Capability::CAP_BPF, "bpf"),
    (Capability::CAP_PERFMON, "perf_event_open"),
];

/// The namespace flags of clone: making namespaces takes CAP_SYS_ADMIN.
const CLONE_NAMESPACES: u64 = 0x7e02_0000;
const AF_ALG: u64 = 38;
const AF_VSOCK: u64 = 40;
const EPERM: u32 = 1;
const ENOSYS: u32 = 38;

/// The filter of a container, if it has one.
pub(super) fn profile(security: &LinuxContainerSecurityContext, node: &Node) -> Result<Option<Value>, Error> {
    if security.privileged {
        return Ok(None);
    }
    let profile = requested(security)?;
    match ProfileType::try_from(profile.profile_type).unwrap_or_default() {
        ProfileType::Unconfined => Ok(None),
        // The kubelet asks for the default profile also for pods that name none.
        ProfileType::RuntimeDefault if !node.seccomp => Ok(None),
        ProfileType::Localhost if !node.seccomp => {
            Err(Error::Precondition("seccomp is not supported".to_owned()))
        }
        ProfileType::RuntimeDefault => {
            Ok(Some(default(&security::effective(security, node)?, std::env::consts::ARCH)))
        }
        ProfileType::Localhost => {
            let path = std::path::Path::new(profile.localhost_ref.trim_start_matches("localhost/"));
            let capabilities = &security::effective(security, node)?;
            seccomp_file::read(path, &seccomp_file::ConditionInput { capabilities, kernel: node.kernel })
                .map(Some)
        }
    }
}

/// Whether the profile is the runtime's own.
pub(crate) fn has_default_seccomp(security: &LinuxContainerSecurityContext) -> bool {
    requested(security).is_ok_and(|profile| profile.profile_type == ProfileType::RuntimeDefault as i32)
}

/// The profile that a container asks for, in `seccomp` or else in the older `seccomp_profile_path`.
#[allow(deprecated, reason = "CRI clients other than the kubelet may set only the old field")]
fn requested(security: &LinuxContainerSecurityContext) -> Result<SecurityProfile, Error> {
    if let Some(profile) = &security.seccomp {
        return Ok(profile.clone());
    }
    let path = &security.seccomp_profile_path;
    let kind = match path.as_str() {
        "" | "unconfined" => ProfileType::Unconfined,
        "runtime/default" | "docker/default" => ProfileType::RuntimeDefault,
        _ if path.starts_with("localhost/") => ProfileType::Localhost,
        _ => return Err(Error::Invalid(format!("invalid seccomp profile {path:?}"))),
    };
    Ok(SecurityProfile { profile_type: kind as i32, localhost_ref: path.clone() })
}

pub fn default(capabilities: &CapsHashSet, machine: &str) -> Value {
    let architectures: &[&str] = match machine {
        "x86_64" => &["SCMP_ARCH_X86_64", "SCMP_ARCH_X86", "SCMP_ARCH_X32"],
        "aarch64" => &["SCMP_ARCH_AARCH64", "SCMP_ARCH_ARM"],
        _ => &[],
    };
    let allow =
        |names: Vec<&str>, args: Value| json!({"names": names, "action": "SCMP_ACT_ALLOW", "args": args});
    let mut rules = vec![allow(ALLOWED.split_whitespace().collect(), json!([]))];
    if architectures.contains(&"SCMP_ARCH_ARM") {
        rules.push(allow(ALLOWED_ON_ARM.split_whitespace().collect(), json!([])));
    }
    for (capability, names) in GUARDED {
        if capabilities.contains(capability) {
            rules.push(allow(names.split_whitespace().collect(), json!([])));
        }
    }
    // No vsock connections to a VM's host, and no sockets of the kernel's crypto API. Rules are alternatives, so the
    // families around these two are listed.
    for (op, family) in [("SCMP_CMP_LT", AF_ALG), ("SCMP_CMP_EQ", AF_ALG + 1), ("SCMP_CMP_GT", AF_VSOCK)] {
        rules.push(allow(vec!["socket"], json!([{"index": 0, "value": family, "op": op}])));
    }
    for persona in [0u64, 0x8, 0x2_0000, 0x2_0008, 0xffff_ffff] {
        rules.push(allow(vec!["personality"], json!([{"index": 0, "value": persona, "op": "SCMP_CMP_EQ"}])));
    }
    if !capabilities.contains(&Capability::CAP_SYS_ADMIN) {
        let no_flags = json!([
            {"index": 0, "value": CLONE_NAMESPACES, "valueTwo": 0, "op": "SCMP_CMP_MASKED_EQ"}
        ]);
        rules.push(allow(vec!["clone"], no_flags));
        // clone3 passes its flags in memory, which a filter cannot inspect. On ENOSYS, libraries fall back to clone.
        rules.push(json!({"names": ["clone3"], "action": "SCMP_ACT_ERRNO", "errnoRet": ENOSYS, "args": []}));
    }
    let mut profile = json!({
        "defaultAction": "SCMP_ACT_ERRNO",
        "defaultErrnoRet": EPERM,
        "architectures": architectures,
    });
    // `json!` would copy them.
    profile["syscalls"] = Value::Array(rules);
    profile
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    #[allow(deprecated, reason = "tests the old field")]
    fn a_requested_profile_is_applied_or_refused() {
        let filtered = |path: &str, seccomp| {
            let node = Node {
                capabilities: CapsHashSet::new(),
                swap_accounting: false,
                cgroup_v2: false,
                hugetlb: false,
                seccomp,
                kernel: (6, 1),
                oom_score: 0,
                nested: None,
            };
            let security =
                LinuxContainerSecurityContext { seccomp_profile_path: path.into(), ..Default::default() };
            profile(&security, &node).ok().map(|filter| filter.is_some())
        };
        assert_eq!(filtered("", true), Some(false));
        assert_eq!(filtered("runtime/default", true), Some(true));
        assert_eq!(filtered("/no/prefix.json", true), None);
        assert_eq!(filtered("runtime/default", false), Some(false));
        assert_eq!(filtered("localhost//profile.json", false), None);
    }

    #[test]
    fn default_profile_refuses_only_vsock_and_crypto_sockets() {
        let profile = default(&CapsHashSet::new(), "x86_64");
        let rules =
            profile["syscalls"].as_array().unwrap().iter().filter(|rule| rule["names"] == json!(["socket"]));
        let allows = |family: u64, rule: &Value| {
            let value = rule["args"][0]["value"].as_u64().unwrap();
            let wanted = ["SCMP_CMP_LT", "SCMP_CMP_EQ", "SCMP_CMP_GT"]
                [usize::from(family >= value) + usize::from(family > value)];
            rule["args"][0]["op"] == wanted
        };
        let refused: Vec<u64> =
            (0..64).filter(|family| !rules.clone().any(|rule| allows(*family, rule))).collect();
        assert_eq!(refused, [38, 40]);
    }

    #[test]
    fn default_profile_allows_privileged_syscalls_only_by_capability() {
        let names = |profile: &Value| {
            let rules = profile["syscalls"].as_array().unwrap().clone();
            rules
                .iter()
                .filter(|rule| rule["action"] == "SCMP_ACT_ALLOW")
                .flat_map(|rule| rule["names"].as_array().unwrap().clone())
                .map(|name| name.as_str().unwrap().to_owned())
                .collect::<std::collections::BTreeSet<_>>()
        };
        let none = names(&default(&CapsHashSet::new(), "x86_64"));
        for call in [
            "mount",
            "unshare",
            "setns",
            "bpf",
            "keyctl",
            "add_key",
            "userfaultfd",
            "io_uring_setup",
            "clone3",
        ] {
            assert!(!none.contains(call), "{call}");
        }
        let admin = names(&default(&CapsHashSet::from([Capability::CAP_SYS_ADMIN]), "x86_64"));
        assert!(admin.contains("mount") && admin.contains("clone3") && !admin.contains("reboot"));
        let arm = names(&default(&CapsHashSet::new(), "aarch64"));
        assert!(arm.difference(&none).eq(ALLOWED_ON_ARM.split_whitespace()));
    }
}
