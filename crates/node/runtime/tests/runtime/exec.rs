//! What the process of an exec shares with its container's init, and what it leaves in the shim. Needs root.
#![allow(unsafe_code, reason = "leases have no safe wrapper")]

use std::os::fd::AsRawFd;
use std::time::Duration;

use crate::support::{Node, container};
use isopod_cri::RuntimeService;
use isopod_cri::v1::*;
use libseccomp::{ScmpAction, ScmpFilterContext, ScmpSyscall};
use nix::libc;

/// Prints what a shell has inherited.
const INHERITED: &str = "busybox grep -E \
    '^(Umask|Uid|Gid|Groups|Sig(Blk|Ign)|Cap...|NoNewPrivs|Seccomp.*|Speculation.*|Cpus_allowed|Mems_allowed):' \
    /proc/self/status; \
    cat /proc/self/cgroup /proc/self/limits /proc/self/oom_score_adj /proc/self/personality; \
    for ns in /proc/$$/ns/*; do busybox readlink $ns; done; \
    ls /proc/self/fd; busybox readlink /proc/self/fd/0; busybox pwd; env";

async fn try_exec(node: &Node, id: &str, cmd: &[&str], timeout: i64) -> Result<i32, String> {
    let cmd = cmd.iter().map(|word| (*word).to_owned()).collect();
    let request = ExecSyncRequest { container_id: id.to_owned(), cmd, timeout };
    node.runtime.exec_sync(request).await.map(|response| response.exit_code).map_err(|e| e.message)
}

#[tokio::test(flavor = "multi_thread")]
async fn every_exec_inherits_what_init_has() {
    let node = Node::new().await;
    let sandbox = node.run_sandbox(&node.sandbox("pod")).await;
    let changes: [fn(&mut LinuxContainerSecurityContext); 4] = [
        |_| (),
        |security| security.privileged = true,
        |security| security.run_as_username = "web".into(),
        |security| {
            security.no_new_privs = true;
            security.supplemental_groups = vec![5, 7];
            let (drop_capabilities, add_capabilities) = (vec!["ALL".into()], vec!["SYSLOG".into()]);
            security.capabilities =
                Some(Capability { add_capabilities, drop_capabilities, ..Default::default() });
        },
    ];
    for (i, change) in changes.into_iter().enumerate() {
        let script = format!("({INHERITED}) > /tmp/new; busybox mv /tmp/new /tmp/first; exec sleep 1000");
        let mut config = container(&format!("c{i}"), &script);
        // More than one report holds.
        config.envs.push(KeyValue { key: "LONG".into(), value: vec![b'x'; 20_000] });
        let linux = config.linux.as_mut().unwrap();
        linux.resources = Some(LinuxContainerResources {
            oom_score_adj: 777,
            cpuset_cpus: "0".into(),
            ..Default::default()
        });
        change(linux.security_context.as_mut().unwrap());
        let id = node.create(&sandbox, config).await;
        node.start(&id).await;
        let script = format!("({INHERITED}); :");
        let first_exec = node.exec(&id, &script).await.0;
        node.until_exec(&id, "ls /tmp", "first\n").await;
        let of_init = node.exec(&id, "cat /tmp/first").await.0;
        assert!(of_init.contains("\n777\n") && of_init.contains("\n0\n1\n2\n3\n/dev/null\n"), "{of_init}");
        assert_eq!(first_exec, of_init, "{i}");
        assert_eq!(node.exec(&id, &script).await.0, of_init, "{i}");
    }
}

/// Docker's default seccomp profile refuses it to a node in a container.
#[test]
fn processes_reach_their_cgroups_without_clone3() {
    let check = async || {
        let node = Node::new().await;
        let sandbox = node.run_sandbox(&node.sandbox("pod")).await;
        let mut config = container("main", "exec sleep 1000");
        // It then has neither a cgroup namespace nor a filter of its own.
        let security = config.linux.as_mut().unwrap().security_context.as_mut().unwrap();
        security.privileged = true;
        security.seccomp = None;
        let id = node.create(&sandbox, config).await;
        node.start(&id).await;
        assert_eq!(node.exec(&id, "busybox grep Seccomp: /proc/1/status").await.0, "Seccomp:\t2\n");
        let of_init = node.exec(&id, "cat /proc/1/cgroup").await.0;
        assert!(of_init.lines().any(|line| line.starts_with("0::") && line.ends_with(&id)), "{of_init}");
        assert_eq!(node.exec(&id, "cat /proc/self/cgroup").await.0, of_init);
    };
    // A filter applies to one thread, and to the threads and processes that it starts.
    let filtered = std::thread::spawn(move || {
        let mut filter = ScmpFilterContext::new(ScmpAction::Allow).unwrap();
        filter.set_ctl_nnp(false).unwrap();
        filter.add_rule(ScmpAction::Errno(libc::ENOSYS), ScmpSyscall::from_name("clone3").unwrap()).unwrap();
        filter.load().unwrap();
        tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap().block_on(check());
    });
    filtered.join().unwrap();
}

#[tokio::test(flavor = "multi_thread")]
async fn each_exec_reads_its_home_directory_from_a_mounted_passwd_file() {
    let node = Node::new().await;
    let sandbox = node.run_sandbox(&node.sandbox("pod")).await;
    let passwd = node.dir.path().join("passwd");
    std::fs::write(&passwd, "").unwrap();
    let mut config = container("main", "exec sleep 1000");
    let host_path = passwd.display().to_string();
    config.mounts.push(Mount { container_path: "/etc/passwd".into(), host_path, ..Mount::default() });
    let id = node.create(&sandbox, config).await;
    node.start(&id).await;
    for home in ["/first", "/second"] {
        std::fs::write(&passwd, format!("root:x:0:0:root:{home}:/bin/sh\n")).unwrap();
        assert_eq!(node.exec(&id, "echo $HOME").await.0.trim_end(), home);
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn execs_that_time_out_before_their_program_runs_do_not_pile_up() {
    let node = Node::new().await;
    let sandbox = node.run_sandbox(&node.sandbox("pod")).await;
    let program = node.dir.path().join("program");
    // A descriptor for writing that another test's fork inherited would prevent the lease.
    assert!(std::process::Command::new("cp").arg("/bin/busybox").arg(&program).status().unwrap().success());
    let mut config = container("main", "exec sleep 1000");
    let host_path = program.display().to_string();
    config.mounts.push(Mount { container_path: "/program".into(), host_path, ..Mount::default() });
    let id = node.create(&sandbox, config).await;
    node.start(&id).await;
    // A lease holds up `execve` for 45 seconds. Without an owner, nobody is sent SIGIO for it.
    let leased = std::fs::File::open(&program).unwrap();
    for (command, argument) in [(libc::F_SETLEASE, libc::F_WRLCK), (libc::F_SETOWN, 0)] {
        // SAFETY: a system call on numbers.
        assert_eq!(unsafe { libc::fcntl(leased.as_raw_fd(), command, argument) }, 0);
    }
    let error = try_exec(&node, &id, &["/program"], 1).await.unwrap_err();
    assert!(error.contains("timed out"), "{error}");
    // From outside, since the kill must not need another exec.
    let processes = || {
        let entries = std::fs::read_dir("/proc").unwrap().flatten();
        let cgroups = entries.flat_map(|entry| std::fs::read_to_string(entry.path().join("cgroup")));
        cgroups.filter(|cgroup| cgroup.contains(&id)).count()
    };
    let only_init = async {
        while processes() != 1 {
            tokio::time::sleep(Duration::from_millis(10)).await;
        }
    };
    tokio::time::timeout(Duration::from_secs(20), only_init).await.expect("the exec is killed");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_daemon_can_write_after_the_hook_that_started_it_has_returned() {
    let node = Node::new().await;
    let sandbox = node.run_sandbox(&node.sandbox("pod")).await;
    let id = node.create(&sandbox, container("main", "exec sleep 1000")).await;
    node.start(&id).await;
    node.exec(
        &id,
        "(until [ -e /tmp/go ]; do sleep 0.1; done; echo out && echo err >&2 && echo alive > /tmp/go) &",
    )
    .await;
    node.exec(&id, ": > /tmp/go").await;
    node.until_exec(&id, "cat /tmp/go", "alive\n").await;
}

/// A process may exit before the shim has read that it exists.
#[tokio::test(flavor = "multi_thread")]
async fn concurrent_execs_get_their_own_results() {
    let node = Node::new().await;
    let sandbox = node.run_sandbox(&node.sandbox("pod")).await;
    let id = node.create(&sandbox, container("main", "exec sleep 1000")).await;
    node.start(&id).await;
    let check = async |code: i32| {
        let timeout = i64::from(code % 2) * 60;
        if code % 5 == 0 {
            let error = try_exec(&node, &id, &[&format!("missing{code}")], timeout).await.unwrap_err();
            assert!(error.contains(&format!("\"missing{code}\": executable file not found")), "{error}");
        } else {
            assert_eq!(try_exec(&node, &id, &["sh", "-c", &format!("exit {code}")], timeout).await, Ok(code));
        }
    };
    for _ in 0..2 {
        futures::future::join_all((0..20).map(check)).await;
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn the_shim_keeps_no_directory_and_nothing_of_an_exited_container() {
    let node = Node::new().await;
    let sandbox = node.run_sandbox(&node.sandbox("pod")).await;
    let id = node.create(&sandbox, container("main", "exec sleep 1000")).await;
    node.start(&id).await;
    let shim = std::fs::read_to_string(node.config.state.join("s").join(&sandbox).join("shim.pid")).unwrap();
    let open_cgroup_files = || -> Vec<std::path::PathBuf> {
        let descriptors = std::fs::read_dir(format!("/proc/{shim}/fd")).unwrap().flatten();
        let paths = descriptors.flat_map(|fd| std::fs::read_link(fd.path()));
        paths.filter(|path| path.starts_with("/sys/fs/cgroup")).collect()
    };
    assert!(open_cgroup_files().is_empty());
    assert_eq!(try_exec(&node, &id, &["true"], 60).await, Ok(0));
    assert!(open_cgroup_files().iter().all(|path| path.ends_with("tasks")), "{:?}", open_cgroup_files());
    node.runtime.stop_container(StopContainerRequest { container_id: id, timeout: 0 }).await.unwrap();
    assert!(open_cgroup_files().is_empty(), "{:?}", open_cgroup_files());
}
