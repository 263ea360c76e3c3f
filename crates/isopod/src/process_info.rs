//! Tells the components of this process their version, flags and feature gates.

use crate::components::feature_gates;
use isopod_metrics::ProcessInfo;
use std::collections::BTreeMap;
use std::sync::OnceLock;

static VERSION: OnceLock<String> = OnceLock::new();

/// Sets the version that [`publish`] gives in place of the built-in one.
pub(crate) fn set_version(version: String) {
    VERSION.get_or_init(|| version);
}

/// `flags` are the [published](isopod_cli::flags::ParsedFlags::published) ones.
pub(crate) fn publish(flags: BTreeMap<String, String>) {
    let features = feature_gates::states(flags.get("feature-gates").map_or("", String::as_str));
    let git_version = VERSION.get().map_or(isopod_apiserver::GIT_VERSION, String::as_str);
    ProcessInfo { git_version, flags, features }.publish();
}
