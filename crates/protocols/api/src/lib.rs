//! API machinery: Kubernetes objects as dynamic values, metadata of every kind, codecs, patches, selectors, quantities
//! and the `Status` that represents every API error.
//!
//! Pure: no async, no files, no sockets, no clock.
//!
//! An object is a JSON [`Value`] described by a schema, not a struct, and all components read it through
//! [typed views](view). Unknown fields can thus be reported before they are dropped, custom resources use the same code
//! path, and the components of one process [share](shared) their objects.
#![warn(missing_docs)]

pub mod boolean;
pub mod codec;
pub mod convert;
pub mod defaults;
pub mod delta;
pub mod duration;
pub mod error_chain;
pub mod facts;
pub mod field;
pub mod fnv;
#[cfg(any(test, feature = "fuzzing"))]
pub mod fuzz;
pub mod host_port;
pub mod identity;
pub mod ip;
pub mod keys;
pub mod kind;
pub mod local_directory;
pub mod names;
pub mod object;
pub mod openapi;
pub mod patch;
pub mod quantity;
pub mod release;
pub mod resource_list;
pub mod schema;
pub mod selector;
pub mod shared;
pub mod status;
mod status_reason;
pub mod stored;
pub mod value;
pub mod view;
pub mod well_known;
pub mod yaml;

pub use value::{Map, Text, Value};
