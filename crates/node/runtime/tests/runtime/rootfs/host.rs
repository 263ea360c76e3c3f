//! The host of these tests: a mount namespace with its own `/dev`, in which every mount is shared, as under systemd.

use std::fs;
use std::path::Path;
use std::process::Command;

use nix::mount::{MntFlags, MsFlags, mount, umount2};
use nix::sys::stat::{Mode, SFlag, makedev, mknod, umask};

/// Set for the second run of a test: the mount namespace of the first.
const OUTER: &str = "ISOPOD_TEST_OUTER_MOUNTS";
const NONE: Option<&str> = None;

/// Which cgroup hierarchies the host has.
#[derive(Clone, Copy, PartialEq)]
pub(crate) enum Cgroups {
    /// Those of the machine.
    Machine,
    /// The machine's cgroup v2 hierarchy alone.
    V2,
}

/// Runs the calling test again in a new mount namespace, and `test` there.
#[allow(clippy::disallowed_methods, reason = "a setting of the tests")]
pub(crate) fn run(cgroups: Cgroups, test: impl Future<Output = ()>) {
    let own = fs::read_link("/proc/self/ns/mnt").unwrap();
    let Some(outer) = std::env::var_os(OUTER) else {
        let name = std::thread::current().name().unwrap().to_owned();
        let output = Command::new("unshare")
            .args(["--mount", "--propagation", "private"])
            .arg(std::env::current_exe().unwrap())
            .args(["--exact", &name])
            .env(OUTER, own)
            .output()
            .unwrap();
        let text = String::from_utf8_lossy(&[output.stdout, output.stderr].concat()).into_owned();
        assert!(output.status.success() && text.contains("1 passed"), "{text}");
        return;
    };
    assert_ne!(own, outer, "the machine's own mounts must not be changed");
    make_dev();
    if cgroups == Cgroups::V2 {
        keep_only_cgroup_v2();
    }
    mount(NONE, "/", NONE, MsFlags::MS_REC | MsFlags::MS_SHARED, NONE).unwrap();
    tokio::runtime::Builder::new_multi_thread().enable_all().build().unwrap().block_on(test);
}

fn make_dev() {
    umount2("/dev", MntFlags::MNT_DETACH).unwrap();
    mount(Some("host-dev"), "/dev", Some("tmpfs"), MsFlags::MS_NOSUID, Some("mode=755")).unwrap();
    let mask = umask(Mode::empty());
    let devices = [
        ("null", 1, 3),
        ("zero", 1, 5),
        ("full", 1, 7),
        ("random", 1, 8),
        ("urandom", 1, 9),
        ("tty", 5, 0),
        ("ptmx", 5, 2),
        // Stand-ins for hardware and for the system console.
        ("console", 1, 3),
        ("gpu/card0", 1, 5),
    ];
    for dir in ["/dev/gpu", "/dev/pts", "/dev/mqueue"] {
        fs::create_dir(dir).unwrap();
    }
    for (name, major, minor) in devices {
        let mode = Mode::from_bits_truncate(0o666);
        mknod(&Path::new("/dev").join(name), SFlag::S_IFCHR, mode, makedev(major, minor)).unwrap();
    }
    umask(mask);
    fs::write("/dev/termination-log", "").unwrap();
    std::os::unix::fs::symlink("/proc/self/fd", "/dev/fd").unwrap();
    mount(Some("host-pts"), "/dev/pts", Some("devpts"), MsFlags::empty(), Some("ptmxmode=000")).unwrap();
    tmpfs(Path::new("/dev/shm"));
}

fn keep_only_cgroup_v2() {
    let top = Path::new("/sys/fs/cgroup");
    let unified = isopod_runtime::cgroup::Cgroups::detect().unwrap().v2.expect("cgroup v2 is mounted");
    if unified != top {
        let aside = Path::new("/dev/mqueue");
        mount(Some(&unified), aside, NONE, MsFlags::MS_BIND, NONE).unwrap();
        umount2(top, MntFlags::MNT_DETACH).unwrap();
        mount(Some(aside), top, NONE, MsFlags::MS_MOVE, NONE).unwrap();
    }
}

/// Mounts an empty tmpfs, and creates its mount point.
pub(crate) fn tmpfs(at: &Path) {
    fs::create_dir_all(at).unwrap();
    mount(Some("host-tmpfs"), at, Some("tmpfs"), MsFlags::empty(), NONE).unwrap();
}

/// The host's mounts and the content of its `/dev`. Mounts of other tests, which this namespace has copies of until
/// their mount points are removed, are left out.
pub(crate) fn state(own_dir: &Path) -> Vec<String> {
    let is_ours = |line: &&str| {
        let at = Path::new(line.split(' ').nth(4).unwrap());
        at.starts_with(own_dir) || ["/dev", "/proc", "/sys"].iter().any(|top| at.starts_with(top))
    };
    let table = fs::read_to_string("/proc/self/mountinfo").unwrap();
    let mounts = table.lines().filter(is_ours).map(str::to_owned);
    // A container that has the host's devpts gets its terminal there.
    let files = super::observe::files(Path::new("/"), "dev").into_iter();
    mounts.chain(files.filter(|line| !line.starts_with("dev/pts/0 "))).collect()
}
