//! Shared support for end-to-end tests: clusters of the real binary in their own network namespaces, images built from
//! Debian packages, and real clients.
//!
//! Everything is cleaned up on `Drop`, even when a test fails. A missing prerequisite is an error that names it; no
//! test is skipped.

mod bad_link;
mod browser;
pub mod bucket;
mod cluster;
mod command;
pub mod csi;
mod debian;
mod definitions;
mod denied_features;
pub mod devices;
mod etcd;
pub mod fake_api;
pub mod harness;
mod image;
pub mod kms;
mod kubectl;
mod lan;
mod local;
pub mod netns;
pub mod nft;
pub mod plugin;
mod port;
mod process;
mod product;
mod reexec;
pub mod sandbox;
mod service;
mod shared;
pub mod sleeper;
mod slow_shell;
pub mod token_signer;
pub mod upstream_node;
mod wait;
mod yaml_variants;

pub use bad_link::BadLink;
pub use browser::Browser;
pub use cluster::{Agent, Cluster, ClusterOptions};
pub use command::{Finished, run, run_ok};
pub use debian::Packages;
pub use definitions::await_crds;
pub use denied_features::{refuse_netfilter, without_netfilter};
pub use etcd::Etcd;
pub use image::{Image, busybox};
pub use kubectl::Kubectl;
pub use lan::{Host, Lan};
pub use local::LocalCluster;
pub use port::reserved_address;
pub use process::{Process, Processes};
pub use product::product;
pub use reexec::CurrentTest;
pub use service::Service;
pub use shared::{published_manifests, shared};
pub use slow_shell::slow_shell;
pub use wait::{eventually, until, until_reloaded};
pub use yaml_variants::{Saved, saved};
