//! Inputs that come from other projects and are not part of this repository.

use std::path::{Path, PathBuf};
use std::process::Command;

use anyhow::{Context as _, Result};

use crate::run_ok;

/// A folder of `target/shared`, which `scripts/fetch-shared` fills, or of a `shared` that several checkouts use: beside
/// the checkout, or one folder further up.
pub fn shared(folder: &str) -> Result<PathBuf> {
    let root = Path::new(env!("CARGO_MANIFEST_DIR")).join("../../..");
    let places = ["target/shared", "../shared", "../../shared"].map(|place| root.join(place).join(folder));
    let found = places.iter().find(|path| path.is_dir()).cloned();
    found.with_context(|| format!("none of {places:?} exists; run scripts/fetch-shared"))
}

/// The manifests in `shared/manifests` as people hand them to `kubectl apply`: where each comes from, and its YAML.
///
/// The files of a kustomization may be fragments, such as a Deployment whose selector kustomize adds. Hence such a
/// folder is one manifest, and kubectl makes it.
pub fn published_manifests() -> Result<Vec<(PathBuf, String)>> {
    let mut found = Vec::new();
    manifests_below(&shared("manifests")?, &mut found)?;
    found.sort();
    Ok(found)
}

fn manifests_below(folder: &Path, found: &mut Vec<(PathBuf, String)>) -> Result<()> {
    if folder.join("kustomization.yaml").is_file() {
        let rendered = run_ok(Command::new("kubectl").arg("kustomize").arg(folder))?;
        found.push((folder.to_owned(), rendered));
        return Ok(());
    }
    for entry in std::fs::read_dir(folder)? {
        let path = entry?.path();
        if path.is_dir() {
            manifests_below(&path, found)?;
        } else if path.extension().is_some_and(|extension| extension == "yaml") {
            let text = std::fs::read_to_string(&path)?;
            found.push((path, text));
        }
    }
    Ok(())
}
