//! The Kubernetes client library that all components share: clients (over TLS or in-process), shared informers, work
//! queues, leader election, event recording and the clock.
//!
//! Invariants:
//! - only this crate can attach an in-process identity to a request ([`in_process`]);
//! - every queue is bounded, by a constant or by the number of existing objects;
//! - reporting an event or a change never blocks the caller.

pub mod api_error;
pub mod clock;
pub mod connect;
pub mod event_correlator;
pub mod event_recorder;
pub mod expectations;
mod failure_log;
pub mod in_process;
pub mod index_keys;
pub mod informer;
pub mod informers;
pub mod key;
pub mod kinds;
mod kubeconfig;
mod kubeconfig_tls;
pub mod leader_election;
pub mod list_watch;
pub mod node_certificate;
pub mod recovery;
mod request_metrics;
pub mod servers;
pub mod store;
mod transport;
mod user_agent;
pub mod workqueue;
mod workqueue_metrics;

pub use clock::{Clock, ManualClock, SystemClock};
pub use connect::{from_config, from_kubeconfig, from_kubeconfig_as, from_tls};
pub use event_recorder::{EventRecorder, EventType, object_reference};
pub use expectations::Expectations;
pub use in_process::{InProcessIdentity, in_process};
pub use informer::{Change, Informer, Subscription};
pub use informers::{GroupResource, Informers, Scope};
pub use key::ObjectKey;
pub use kubeconfig::read_kubeconfig;
pub use kubeconfig_tls::KubeconfigTls;
pub use leader_election::{ElectionSettings, LeaderElectionConfig, LeaderElector};
pub use list_watch::{Event, Freshness, Watch};
pub use servers::Servers;
pub use store::Store;
pub use user_agent::Component;
pub use workqueue::WorkQueue;

pub use kubeconfig::read_user_kubeconfig;
