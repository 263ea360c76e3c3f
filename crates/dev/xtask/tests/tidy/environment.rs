//! No part reads the environment below the binary: what a part does is decided by its configuration alone, and a switch
//! that somebody left in is found.

use super::{check, root};
use std::path::Path;

/// Who may: the binary, what serves building and testing, and the shim, whose processes become those of containers.
const ALLOWED_DIRECTORIES: [&str; 4] =
    ["crates/isopod/", "crates/dev/testkit/", "crates/dev/xtask/", "crates/node/runtime/src/shim/"];

fn is_library_source(path: &Path) -> bool {
    let path = path.strip_prefix(root()).expect("a file of the workspace").to_string_lossy();
    path.starts_with("crates/")
        && path.contains("/src/")
        && !ALLOWED_DIRECTORIES.iter().any(|place| path.starts_with(place))
}

#[test]
fn library_crates_do_not_read_the_environment() {
    check("rs", |path, text| {
        let reads = ["env::var(", "env::var_os(", "env::vars(", "env::vars_os("].map(|call| text.find(call));
        let at = reads.into_iter().flatten().min().filter(|_| is_library_source(path))?;
        Some(format!("line {} reads the environment", text[..at].lines().count()))
    });
}
