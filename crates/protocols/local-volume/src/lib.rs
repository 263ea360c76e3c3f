//! What kubelets, the provisioner and commands say to each other about the volumes of the built-in provisioner.
//!
//! Nodes never talk to each other. Whoever copies a volume [asks](Client) their kubelets through the API server's node
//! proxy, and so needs the right that `kubectl exec` on any pod would give: `create` on `nodes/proxy`. Progress and
//! results are recorded in objects: a [`Move`] in a PersistentVolume, and the [`backups`] in a ConfigMap.

#![warn(missing_docs)]

pub mod backups;
mod client;
pub mod messages;
pub mod moves;
pub mod pipe;

pub use client::{Client, Error, Trees};
pub use moves::Move;
