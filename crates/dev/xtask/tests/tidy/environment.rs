//! No component reads the environment: its configuration alone decides what it does, and a leftover switch is found.
//! Commands do so only in the files that are listed here.

use super::check;
use std::path::Path;

/// Who may: the binary, what serves building and testing, and the shim, whose processes become those of containers.
const ALLOWED_DIRECTORIES: [&str; 4] =
    ["crates/isopod/", "crates/dev/testkit/", "crates/dev/xtask/", "crates/node/runtime/src/shim/"];

/// Where commands read the variables of their user, of the service manager, or of the process that restarted into them.
const ALLOWED_FILES: [&str; 16] = [
    "crates/local/local-commands/src/clusters_dir.rs",
    "crates/local/local-commands/src/demo.rs",
    "crates/local/rootless/src/cgroup.rs",
    "crates/local/rootless/src/defaults.rs",
    "crates/local/rootless/src/helper.rs",
    "crates/local/rootless/src/ids.rs",
    "crates/operations/admin/src/console.rs",
    "crates/operations/snapshot-commands/src/credentials.rs",
    "crates/operations/installation/src/daemon/container/mod.rs",
    "crates/operations/installation/src/daemon/handover.rs",
    "crates/operations/installation/src/daemon/notify.rs",
    "crates/operations/installation/src/daemon/watchdog.rs",
    "crates/operations/installation/src/access.rs",
    "crates/operations/lifecycle/src/node_ip/select.rs",
    "crates/operations/lifecycle/src/upgrade/trial.rs",
    "crates/operations/status/src/why/local_cluster.rs",
];

fn is_library_source(path: &Path) -> bool {
    let path = path.to_string_lossy();
    path.starts_with("crates/")
        && path.contains("/src/")
        && !ALLOWED_DIRECTORIES.iter().any(|place| path.starts_with(place))
        && !ALLOWED_FILES.contains(&&*path)
}

#[test]
fn library_crates_do_not_read_the_environment() {
    check("rs", |path, text| {
        let reads = ["env::var(", "env::var_os(", "env::vars(", "env::vars_os("].map(|call| text.find(call));
        let at = reads.into_iter().flatten().min().filter(|_| is_library_source(path))?;
        Some(format!("line {} reads the environment", text[..at].lines().count()))
    });
}
