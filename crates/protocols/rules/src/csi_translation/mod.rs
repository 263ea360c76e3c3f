//! CSI volume names and in-tree to CSI migration, shared by the kubelet, the controllers and the scheduler.

mod kinds;
mod names;
mod successors;
mod topology;

pub use names::{attachment, digest, inline_handle, parse_unique_name, unique_name};
pub use successors::{
    Successor, Untranslatable, driver_by_field, driver_of, inline, plugins, successor, translated,
};
