//! Tidiness that compilers do not check: sizes of files, headers, lint inheritance, dependency edges, and the
//! manual.

mod advisories;
mod cycles;
mod fields;
mod folders;
mod fuzz_targets;
mod gate;
mod http_clients;
mod keys;
mod linking;
mod manual;
mod modules;
mod printing;
mod targets;
mod urls;

use std::collections::BTreeSet;
use std::path::{Path, PathBuf};
use std::process::Command;

/// Lines a file may have. Aim at 100 to 400.
const FILE_LINES_MAX: usize = 1000;

fn root() -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join("../../..").canonicalize().expect("the workspace")
}

fn files(directory: &Path, extension: &str, out: &mut Vec<PathBuf>) {
    for entry in std::fs::read_dir(directory).expect("a readable directory") {
        let path = entry.expect("an entry").path();
        if path.is_dir() {
            if path.file_name().is_some_and(|n| n != "target" && n != ".git") {
                files(&path, extension, out);
            }
        } else if path.extension().is_some_and(|e| e == extension) {
            out.push(path);
        }
    }
}

/// What Cargo knows about the workspace's own packages.
fn metadata() -> serde_json::Value {
    let output = Command::new(env!("CARGO"))
        .args(["metadata", "--format-version", "1", "--no-deps", "--offline"])
        .current_dir(root())
        .output()
        .expect("cargo runs");
    serde_json::from_slice(&output.stdout).expect("cargo's JSON")
}

/// Rules get the path from the root of the workspace, so that they do not depend on where it is cloned.
fn check(extension: &str, fault: impl Fn(&Path, &str) -> Option<String>) {
    let (root, mut all) = (root(), Vec::new());
    files(&root, extension, &mut all);
    assert!(!all.is_empty());
    let faults: Vec<String> = all
        .iter()
        .filter_map(|path| {
            let text = std::fs::read_to_string(path).expect("a text");
            let path = path.strip_prefix(&root).expect("a file of the workspace");
            fault(path, &text).map(|f| format!("{}: {f}", path.display()))
        })
        .collect();
    assert!(faults.is_empty(), "\n{}", faults.join("\n"));
}

#[test]
fn source_files_stay_within_the_line_limit() {
    check("rs", |_, text| {
        let lines = text.lines().count();
        (lines > FILE_LINES_MAX).then(|| format!("{lines} lines, at most {FILE_LINES_MAX}"))
    });
}

#[test]
fn source_files_begin_with_a_module_doc() {
    check("rs", |path, text| {
        let test = path.components().any(|c| c.as_os_str() == "tests");
        (!test && !text.starts_with("//!")).then(|| "does not begin with //!".to_owned())
    });
}

#[test]
fn every_crate_inherits_the_lints() {
    check("toml", |path, text| {
        // What is a workspace of its own, as the fuzz targets are, has nothing to inherit from.
        let package = text.contains("[package]") && !text.contains("\n[workspace]");
        (package && path.ends_with("Cargo.toml") && !text.contains("[lints]\nworkspace = true"))
            .then(|| "does not inherit the workspace's lints".to_owned())
    });
}

/// Layers as ARCHITECTURE.md describes them; an edge may only point down.
fn layer(name: &str) -> u8 {
    match name {
        "isopod-api" | "isopod-backoff" | "isopod-connections" | "isopod-files" | "isopod-nftables"
        | "isopod-fuzzing" | "isopod-metrics" | "isopod-pki" | "isopod-rules" | "isopod-thread-safe"
        | "isopod-kv" => 0,
        "isopod-apiextensions"
        | "isopod-cel"
        | "isopod-console"
        | "isopod-diagnosis-core"
        | "isopod-ingress-core"
        | "isopod-etcd-core"
        | "isopod-apiserver-core"
        | "isopod-scheduler-core"
        | "isopod-controller-manager-core"
        | "isopod-kubelet-core"
        | "isopod-netpolicy-core"
        | "isopod-proxy-core" => 1,
        // What every shell may use.
        "isopod-host" | "isopod-http-connection" | "isopod-netfilter" | "isopod-dir-tree" => 2,
        // They stand on `http-connection`.
        "isopod-streaming" | "isopod-plugin-api" => 3,
        // It follows the files of a kubeconfig with `pki`.
        "isopod-client" => 3,
        // It stands on kube-rs.
        "isopod-local-volume" => 3,
        // They stand on the client, and on `plugin-api`.
        "isopod-traffic" | "isopod-cri" => 4,
        // For shells too, and stands on the layer below.
        "isopod-component-server" | "isopod-l4-forwarder" | "isopod-shim" => 5,
        // They stand on shells of their own folder, such as the store.
        "isopod-import" | "isopod-membership" | "isopod-store-snapshot" | "isopod-local-cluster" => 7,
        // What the commands share. No component may use it, so none prints, parses flags or knows the data directory.
        "isopod-cli" => 8,
        "isopod-installation" => 9,
        "isopod-rootless" => 10,
        // The commands, and the tasks of a server or agent that belong to no component.
        "isopod-admin"
        | "isopod-snapshot-commands"
        | "isopod-containerd-images"
        | "isopod-local-commands"
        | "isopod-monitoring"
        | "isopod-status" => 11,
        // They use other commands.
        "isopod-lifecycle" | "isopod-backup" => 12,
        "isopod" => 13,
        _ => 6,
    }
}

#[test]
fn crate_dependencies_match_the_reviewed_list_and_the_layering() {
    let metadata = metadata();
    let mut edges = BTreeSet::new();
    for package in metadata["packages"].as_array().expect("packages") {
        let from = package["name"].as_str().expect("a name");
        for dependency in package["dependencies"].as_array().expect("dependencies") {
            let to = dependency["name"].as_str().expect("a name");
            if !dependency["kind"].is_null() || !dependency["path"].is_string() {
                continue;
            }
            let (upper, lower) = (layer(from), layer(to));
            let beside = ["isopod-cluster-sim", "isopod-sim", "isopod-testkit", "xtask"].contains(&from);
            assert!(
                upper > lower || (upper == lower && upper < 2) || beside,
                "{from} -> {to} does not point down"
            );
            edges.insert(format!("{from} -> {to}"));
        }
    }
    let actual: Vec<String> = edges.into_iter().collect();
    let path = root().join("crates/dependencies.txt");
    if std::env::var_os("UPDATE_EXPECT").is_some() {
        std::fs::write(&path, actual.join("\n") + "\n").expect("written");
    }
    let committed = std::fs::read_to_string(&path).expect("crates/dependencies.txt");
    assert_eq!(
        actual.join("\n"),
        committed.trim_end(),
        "edges between crates changed: review, then UPDATE_EXPECT=1 cargo test -p xtask"
    );
}
