//! The Kubernetes API server.
//!
//! A request passes through the [`layers`] in order: authenticate → classify and queue → authorize → decode → mutate →
//! prepare → validate → validate (admission) → one store transaction → respond. Reads are served as pre-encoded bytes
//! from the watch [`cache`]. All resources share one code path; kind-specific logic is in
//! `isopod_apiserver_core::kinds`.

pub mod admission;
mod aggregator;
mod apply;
pub mod audit;
pub mod authn;
pub mod authz;
mod body;
mod bootstrap;
pub mod cache;
mod components;
mod config;
mod console;
pub mod context;
mod cors;
mod definitions;
mod discovery;
pub mod egress;
mod expressions;
mod flow;
mod handlers;
mod health;
mod impersonation;
pub mod layers;
mod leases;
pub mod limits;
mod loopback;
mod metrics;
pub mod negotiate;
pub mod net;
mod nonresource;
mod objects;
mod openapi;
pub mod options;
mod pipeline;
pub mod registry;
mod reload;
pub mod request_info;
mod respond;
mod runtime_config;
mod server;
mod services;
mod signing_requests;
mod store_space;
mod stores;
mod subresources;
mod table;
mod termination;
mod traces;
pub mod trust;
mod tunnel;
mod upgrade_files;
mod usage;
mod version;
mod warnings;
mod webhook;
mod websocket;
mod zpages;

pub use authz::attributes::forbidden;
pub use body::{Body, BoxError, RequestBody};
pub use config::{Config, ConfigError, Controllers};
pub use cors::{AllowedOrigins, CorsError};
pub use isopod_apiserver_core::admission::is_forbidden_node_label;
pub use isopod_apiserver_core::kinds::gates::{Gate, Gates};
pub use runtime_config::RuntimeConfig;
pub use server::{ApiServer, Error};
pub use stores::{StoreOverride, Stores};
pub use version::{GIT_VERSION, version_info};
pub use webhook::KubeconfigError;

/// Validates the spec and annotations of a new, defaulted pod. The kubelet checks static pods with it.
#[must_use]
pub fn validate_pod(pod: &isopod_api::Value) -> isopod_api::field::ErrorList {
    let context = isopod_apiserver_core::kinds::Context {
        now: jiff::Timestamp::UNIX_EPOCH,
        user: "",
        groups: &[],
        user_uid: "",
        extra: &std::collections::BTreeMap::new(),
        group: "",
        subresource: "",
        // The API server decides that for the mirror pod.
        gates: Gates::DEFAULT.with(Gate::StrictIPCIDRValidation, false),
    };
    (isopod_apiserver_core::kinds::strategy("", "Pod").validate)(pod, &context)
}
