//! Event conversion. The core and `events.k8s.io` resources share storage but name their fields differently.

use super::rename_fields;
use crate::Map;

const NAMES: [(&str, &str); 7] = [
    ("involvedObject", "regarding"),
    ("message", "note"),
    ("source", "deprecatedSource"),
    ("firstTimestamp", "deprecatedFirstTimestamp"),
    ("lastTimestamp", "deprecatedLastTimestamp"),
    ("count", "deprecatedCount"),
    ("reportingComponent", "reportingController"),
];

/// Renames fields between the core group and events.k8s.io; `forward` is from the core group.
pub(super) fn rename(event: &mut Map, forward: bool) {
    rename_fields(event, &NAMES, forward);
}
