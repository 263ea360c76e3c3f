//! `cargo xtask import-api RELEASE TREE`: enters one release into the committed tables of `isopod-api`, from a checkout of
//! Kubernetes.
//!
//! Only facts are imported: names, types, protobuf tags, JSON options, list types and keys, defaults and enumerations.
//! The Go declarations are the source, since only they define the JSON form. Every tag is cross-checked against
//! `generated.proto`, and a mismatch is an error.

mod go;
mod known;
mod merge;
mod proto;
mod resources;
mod types;

use anyhow::{Context, Result, bail};
use std::path::{Path, PathBuf};

const GATES_HEADER: &str = "\
# Feature gates of Kubernetes. Made by `cargo xtask import-api`; do not edit.
# Name Alpha|Beta|GA|Deprecated on|off [locked]
";

/// A directory of Go types that becomes one package of the table.
pub(crate) struct PackageDir {
    /// Short name that the table refers to, as `core/v1`.
    pub(crate) key: String,
    /// Go import path.
    pub(crate) import: String,
    pub(crate) dir: PathBuf,
}

pub(crate) fn run(args: impl Iterator<Item = String>) -> Result<()> {
    let [release, tree] = &args.collect::<Vec<_>>()[..] else {
        bail!("usage: cargo xtask import-api 1.MINOR KUBERNETES_DIR")
    };
    let minor = release.strip_prefix("1.").and_then(|minor| minor.parse().ok());
    let minor: u8 = minor.with_context(|| format!("{release:?} is not a release such as 1.36"))?;
    let tree = Path::new(tree);
    let dirs = package_dirs(&tree.join("staging/src/k8s.io"))?;
    let mut packages = go::load(&dirs)?;
    known::forget_unpublished_enums(&mut packages, minor);
    proto::cross_check(&dirs, &packages)?;
    let gates = crate::upstream_diff::gates(tree)?;
    let gates = gates.iter().map(|(name, state)| format!("{name} {}\n", state.replace(',', "")));
    let out = Path::new(env!("CARGO_MANIFEST_DIR")).join("../../protocols/api/facts");
    for (name, table) in [
        ("types.txt", types::render(&packages)?),
        ("resources.txt", resources::render(tree, minor, &dirs, &packages)?),
        ("gates.txt", GATES_HEADER.to_owned() + &gates.collect::<String>()),
    ] {
        let path = out.join(name);
        let committed = std::fs::read_to_string(&path).with_context(|| format!("read {}", path.display()))?;
        let merged = merge::enter(&committed, minor, &table).context(name)?;
        std::fs::write(path, &merged)?;
        println!("{name}: {} lines", merged.lines().count());
    }
    Ok(())
}

fn package_dirs(staging: &Path) -> Result<Vec<PackageDir>> {
    let meta = "apimachinery/pkg/apis/meta/v1";
    let mut dirs = vec![package("meta/v1", &format!("k8s.io/{meta}"), staging.join(meta))];
    for (group, module) in
        [("apiextensions", "apiextensions-apiserver"), ("apiregistration", "kube-aggregator")]
    {
        // v1beta1 is not served, but etcd holds objects in it.
        for version in ["v1", "v1beta1"] {
            let key = format!("{group}/{version}");
            let path = format!("{module}/pkg/apis/{key}");
            dirs.push(package(&key, &format!("k8s.io/{path}"), staging.join(path)));
        }
    }
    for group in sorted_dirs(&staging.join("api"))? {
        for version in sorted_dirs(&group)? {
            if version.join("types.go").exists() && version.join("generated.proto").exists() {
                let key = format!("{}/{}", file_name(&group), file_name(&version));
                dirs.push(package(&key, &format!("k8s.io/api/{key}"), version));
            }
        }
    }
    Ok(dirs)
}

fn package(key: &str, import: &str, dir: PathBuf) -> PackageDir {
    PackageDir { key: key.into(), import: import.into(), dir }
}

fn sorted_dirs(dir: &Path) -> Result<Vec<PathBuf>> {
    let mut dirs = Vec::new();
    for entry in std::fs::read_dir(dir).with_context(|| format!("read {}", dir.display()))? {
        let path = entry?.path();
        if path.is_dir() {
            dirs.push(path);
        }
    }
    dirs.sort();
    Ok(dirs)
}

fn file_name(path: &Path) -> String {
    path.file_name().map(|name| name.to_string_lossy().into_owned()).unwrap_or_default()
}
