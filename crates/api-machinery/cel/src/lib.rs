//! The Common Expression Language (CEL) as in Kubernetes, for CRD validation rules, match conditions and policies.
//!
//! An expression is compiled and type-checked once, then evaluated within a budget in upstream's cost units.
//!
//! # Examples
//!
//! Evaluate a validation rule on an object:
//!
//! ```
//! use isopod_api::json;
//! use isopod_cel::{Budget, Environment, EvaluationError, Type, Value, Variables, limits};
//!
//! struct Spec(isopod_api::Value);
//!
//! impl Variables for Spec {
//!     fn get(&self, name: &str) -> Option<Value<'_>> {
//!         (name == "self").then(|| Value::from(&self.0))
//!     }
//! }
//!
//! let environment = Environment::new().variable("self", Type::Dyn);
//! let rule = environment.compile("self.ports.all(port, port > 1024)", &[Type::Bool])?;
//! let is_valid = |spec: isopod_api::Value, limit: u64| {
//!     let spec = Spec(spec);
//!     let result = rule.evaluate(&spec, &mut Budget::new(limit));
//!     result.map(|value| value.as_bool())
//! };
//! assert_eq!(is_valid(json!({"ports": [8080, 8443]}), limits::PER_CALL), Ok(Some(true)));
//! assert_eq!(is_valid(json!({"ports": [8080, 443]}), limits::PER_CALL), Ok(Some(false)));
//!
//! // An evaluation stops when it has spent its budget.
//! assert_eq!(is_valid(json!({"ports": [8080, 8443]}), 1), Err(EvaluationError::OverBudget));
//! # Ok::<(), isopod_cel::CompileError>(())
//! ```
//!
//! With declared types, a mistake is found when the rule is compiled:
//!
//! ```
//! use isopod_cel::{Environment, Type};
//!
//! let environment = Environment::new().variable("self", Type::object("Spec", [("replicas", Type::Int)]));
//! assert!(environment.compile("self.replicas > 0", &[Type::Bool]).is_ok());
//!
//! let error = environment.compile("self.replica > 0", &[Type::Bool]).unwrap_err();
//! assert!(error.to_string().contains("undefined field 'replica'"));
//! ```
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
pub mod go_regex;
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
