//! The direction of dependencies between the folders of `crates/`, as ARCHITECTURE.md describes it.

use std::path::Path;

use super::{metadata, root};

/// The folders from the top down. A crate may depend on its own folder and on those of later rows.
const ROWS: [&[&str]; 9] = [
    &["dev"],
    &["isopod"],
    &["local"],
    &["operations"],
    &["control-plane", "node"],
    &["api-machinery"],
    &["testing"],
    &["protocols"],
    &["support"],
];

fn may_depend(from: &str, to: &str) -> bool {
    let row = |folder| ROWS.iter().position(|row| row.contains(&folder)).expect("a known folder");
    from == to || row(from) < row(to)
}

/// The folder of `crates/` that a path is in.
fn folder(path: &serde_json::Value) -> Option<String> {
    let path = Path::new(path.as_str()?).strip_prefix(root().join("crates")).expect("a path in crates/");
    Some(path.iter().next()?.to_string_lossy().into_owned())
}

#[test]
fn dependencies_between_folders_point_down() {
    assert!(may_depend("operations", "node") && !may_depend("control-plane", "node"));
    let mut faults = Vec::new();
    let metadata = metadata();
    for package in metadata["packages"].as_array().expect("packages") {
        let from = folder(&package["manifest_path"]).expect("a manifest");
        for dependency in package["dependencies"].as_array().expect("dependencies") {
            // Tests run several components together.
            let Some(to) = folder(&dependency["path"]).filter(|_| dependency["kind"] != "dev") else {
                continue;
            };
            if !may_depend(&from, &to) {
                faults
                    .push(format!("{} in {from} depends on {} in {to}", package["name"], dependency["name"]));
            }
        }
    }
    assert!(faults.is_empty(), "\n{}", faults.join("\n"));
}

#[test]
fn the_shim_does_not_depend_on_tokio() {
    let metadata = metadata();
    let shim =
        metadata["packages"].as_array().expect("packages").iter().find(|one| one["name"] == "isopod-shim");
    let mut dependencies = shim.expect("the shim")["dependencies"].as_array().expect("dependencies").iter();
    assert!(dependencies.all(|one| !one["name"].as_str().expect("a name").starts_with("tokio")));
}
