//! The reconciliation logic of the controllers, without IO.
//!
//! Each controller is a function from an object, a view of the cluster and the current time to a [`plan::Plan`]: the
//! writes to make, the events to record and when to requeue. Nothing here does IO, reads a clock or uses randomness;
//! the controller-manager crate builds the views from its informers and applies the plans.
//!
//! Behaviour (fields, conditions, event reasons and messages, labels, names) matches the kube-controller-manager of the
//! selected release.
//!
//! Timestamps in objects come from other machines' clocks, so a heartbeat or lease is judged by when this process
//! observed it change.
#![warn(missing_docs)]

pub mod attach_detach;
pub mod autoscaling;
pub mod bootstrap_signer;
pub mod bootstrap_token;
pub mod certificate;
pub mod certificate_requester;
pub mod claim;
pub mod cronjob;
pub mod daemonset;
pub mod deployment;
pub mod device_taints;
pub mod disruption;
pub mod endpoints;
pub mod endpointslice;
pub mod endpointslice_mirroring;
pub mod ephemeral_volumes;
pub mod garbage;
pub mod history;
pub mod int_or_percent;
pub mod job;
pub mod kubelet_serving;
pub mod labels;
pub mod legacy_token;
pub mod local_volumes;
pub mod meta;
pub mod namespace;
pub mod network_policy_peers;
pub mod node_ipam;
pub mod node_lifecycle;
pub mod node_summary;
pub mod node_ttl;
pub mod plan;
pub mod pod_backoff;
pub mod pod_certificate_cleaner;
pub mod pod_gc;
pub mod pod_labels;
pub mod pods;
pub mod replicaset;
pub mod resource_claim;
pub mod selinux_warning;
pub mod service_account;
pub mod service_cidr;
pub mod service_lb;

pub mod statefulset;
pub mod storage_migration;
pub mod storage_protection;
pub mod template;
pub mod token_secret;
pub mod trust_bundle;
pub mod ttl_after_finished;
pub mod unserved;
pub mod validating_admission_policy_status;
pub mod volume_binding;
pub mod volume_expansion;
