//! The Common Expression Language (CEL) as in Kubernetes 1.36, for CRD validation rules, match conditions and policies.
//!
//! An expression is compiled and type-checked once, then evaluated within a budget in upstream's cost units.
#![warn(missing_docs)]

pub mod admission;
mod authorization;
mod charge;
mod check;
mod declared;
pub mod device;
mod environment;
mod error;
mod escape;
mod estimate;
mod evaluate;
mod faults;
#[cfg(any(test, feature = "fuzzing"))]
pub mod fuzz;
mod library;
pub mod limits;
mod plan;
mod program;
mod schema;
mod syntax;
#[cfg(test)]
mod tests;
mod types;
mod value;
mod variables;
mod work;

pub use authorization::{Check, CheckTarget, Decision};
pub use declared::Declared;
pub use environment::{CompileError, Environment};
pub use error::EvaluationError;
pub use escape::{escape, is_identifier};
pub use estimate::{CostRange, Sizes};
pub use library::{LibraryValue, SemverError, is_request_uri, time::Time};
pub use program::{Budget, Program};
pub use schema::{Format, Items, Schema, Shape};
pub use types::{Members, Opaque, Type};
pub use value::{Fields, List, Map, Object, Text, TypeNameMismatch, Value};
pub use variables::Variables;
