//! Fetches the facts of a diagnosis with a user's rights, and prints its answer.
//!
//! [`diagnose`] runs the rules of `isopod-diagnosis-core` until they need nothing more. It sends only GET requests and
//! access reviews, and none through a proxy subresource, so it changes nothing and wakes no workload.
//!
//! A diagnosis reads with its caller's identity, stores nothing, and opens no connection to a pod.

#![warn(missing_docs)]

mod fetch;
mod gather;
pub mod kinds;
pub mod logs;
#[cfg(test)]
mod mock;
mod reader;
pub mod route;
pub mod text;

pub use gather::{Limits, diagnose};
pub use isopod_diagnosis_core::{Cause, Diagnosis, Impact, Inquiry, Resource, Step, Subject, Verdict};
pub use reader::{Error, Reader};
