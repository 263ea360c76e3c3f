//! JSON and protobuf state files that begin with a CRC-32C of their rest, so that damage changes no value unnoticed.
//!
//! The checksum is a field of the document. A release that does not know it skips it, and a file without it is read
//! unverified. Damage that hides the field therefore leaves the content whole.

#![warn(missing_docs)]

pub mod json;
pub mod protobuf;

/// The content of a file is not what was written.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
#[error("the content does not match the checksum")]
pub struct Mismatch;
