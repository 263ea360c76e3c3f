//! Sends a directory tree that containers may be writing, and only those files that the receiver lacks.
//!
//! ```text
//! tree    = OK length:u64 listing (content status)* verdict    one content for each file that is marked as sent
//!         | FAILED reason:bytes
//! status  = OK | GONE | FAILED reason:bytes
//! verdict = OK | CHANGED
//! ```
//!
//! The [`Listing`] comes first, so that a receiver can plan. Contents are encoded as in [`crate::copy::records`].
//! Several trees may follow each other in one stream.
//!
//! A tree is sent twice if it changes: first while it is [live](Capture::live), and then what has changed, from
//! [copies](Staging) that were made while its writers were stopped. The verdict says whether a tree is a state that it
//! had at one moment.

#![warn(missing_docs)]

mod capture;
mod digest;
mod incoming;
mod listing;
mod receive;
mod scan;
mod send;

pub use capture::{Capture, Staging};
pub use digest::Hashes;
pub use incoming::Incoming;
pub use listing::{Fingerprint, Item, KnownFiles, Listing, Time, Version};
pub use receive::{Content, Receiver};
pub use scan::{HardLinks, Tree};
pub use send::Sender;

const OK: u8 = 0;
const FAILED: u8 = 1;
/// The file was removed or replaced before it was read.
const GONE: u8 = 2;
const CHANGED: u8 = 3;
/// Limit on the text of an error.
const REASON_BYTES_MAX: usize = 4096;

/// Adds the path of an entry to an error.
fn at(path: &std::path::Path) -> impl FnOnce(std::io::Error) -> std::io::Error {
    move |error| std::io::Error::new(error.kind(), format!("{path:?}: {error}"))
}
