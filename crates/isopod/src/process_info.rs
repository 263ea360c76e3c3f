//! Tells the components of this process their version, flags and feature gates.

use crate::components::feature_gates;
use isopod_metrics::ProcessInfo;
use std::collections::BTreeMap;

/// `flags` are the [published](isopod_cli::flags::ParsedFlags::published) ones.
pub(crate) fn publish(flags: BTreeMap<String, String>) {
    let features = feature_gates::states(flags.get("feature-gates").map_or("", String::as_str));
    ProcessInfo { git_version: isopod_apiserver::GIT_VERSION, flags, features }.publish();
}
