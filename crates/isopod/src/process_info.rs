//! Tells the components of this process their Kubernetes release, feature gates and flags.

use crate::components::feature_gates;
use anyhow::{Result, ensure};
use isopod_api::release::{Release, Selection};
use isopod_metrics::ProcessInfo;
use std::collections::BTreeMap;
use std::sync::OnceLock;

static VERSION: OnceLock<String> = OnceLock::new();

/// Sets the version that [`publish`] gives in place of the built-in one.
pub(crate) fn set_version(version: String) {
    VERSION.get_or_init(|| version);
}

/// Runs before the components start. `gates` are the values of `--feature-gates`, and `flags` the
/// [published](isopod_cli::flags::ParsedFlags::published) ones.
pub(crate) fn publish(selection: Selection, gates: &[String], flags: BTreeMap<String, String>) -> Result<()> {
    let selection = feature_gates::apply(selection, gates)?;
    feature_gates::ignored(&selection, gates).iter().for_each(|note| tracing::warn!("{note}"));
    let git_version = VERSION.get().map_or(selection.binary.git_version(), String::as_str);
    ensure!(
        Release::of_version(git_version) == Some(selection.binary),
        "--version: {git_version} is not a version of Kubernetes {}",
        selection.binary
    );
    selection.apply();
    ProcessInfo { git_version, flags, features: feature_gates::states(&selection) }.publish();
    Ok(())
}
