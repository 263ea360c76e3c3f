//! The Kubernetes client library that all components share: clients (over TLS or in-process), shared informers, work
//! queues, leader election, event recording and the clock.
//!
//! Invariants:
//! - only this crate can attach an in-process identity to a request ([`in_process`]);
//! - every queue is bounded, by a constant or by the number of existing objects;
//! - reporting an event or a change never blocks the caller.
//!
//! # Examples
//!
//! A controller reads objects from an informer's cache, and takes the keys of those that changed from a work queue.
//! Its `client` is any [`Client`], such as that of [`from_kubeconfig`]; here the API server is a fake.
//!
//! ```
//! use isopod_client::{Informers, ObjectKey, WorkQueue};
//! use isopod_api::view::core::ConfigMap;
//! use tokio_util::sync::CancellationToken;
//!
//! # #[tokio::main(flavor = "current_thread")]
//! # async fn main() {
//! # let api = isopod_testkit::fake_api::FakeApi::default();
//! # api.put("api/v1/configmaps", serde_json::json!({"apiVersion": "v1", "kind": "ConfigMap",
//! #     "metadata": {"namespace": "shop", "name": "settings"}, "data": {"color": "blue"}}));
//! # let client = api.client().into();
//! let shutdown = CancellationToken::new();
//! let informers = Informers::new(client, shutdown.clone());
//! let config_maps = informers.get::<ConfigMap>();
//!
//! let queue: WorkQueue<ObjectKey> = WorkQueue::new("example");
//! let changed = queue.clone();
//! config_maps.on_change(move |change| changed.add(change.key()));
//! config_maps.wait_synced().await;
//!
//! let key = queue.get().await.unwrap();
//! assert_eq!(key.as_str(), "shop/settings");
//! let config_map = config_maps.store().get(&key).unwrap();
//! assert_eq!(config_map.data().get("color"), Some("blue"));
//! queue.done(&key);
//! shutdown.cancel();
//! # }
//! ```
//!
//! The queue holds a key once, however often it is added, and retries a failed one after a back-off:
//!
//! ```
//! use isopod_client::WorkQueue;
//!
//! # #[tokio::main(flavor = "current_thread")]
//! # async fn main() {
//! let queue: WorkQueue<&str> = WorkQueue::new("retries");
//! queue.add("web");
//! queue.add("web");
//! assert_eq!(queue.len(), 1);
//!
//! // The first attempt fails.
//! let key = queue.get().await.unwrap();
//! queue.add_rate_limited(key);
//! queue.done(&key);
//!
//! // The second succeeds.
//! assert_eq!(queue.get().await, Some("web"));
//! assert_eq!(queue.num_requeues(&key), 1);
//! queue.forget(&key);
//! queue.done(&key);
//! assert!(queue.is_empty());
//! # }
//! ```

mod api;
pub mod api_error;
mod client;
pub mod clock;
pub mod connect;
pub mod event_correlator;
pub mod event_recorder;
pub mod expectations;
mod failure_log;
mod fallback;
pub mod in_process;
pub mod index_keys;
pub mod informer;
pub mod informers;
pub mod key;
mod kubeconfig;
mod kubeconfig_tls;
pub mod leader_election;
pub mod list_watch;
pub mod node_certificate;
pub mod recovery;
mod request_metrics;
pub mod servers;
pub mod store;
mod time_slice;
mod tls;
mod transport;
mod user_agent;
pub mod workqueue;
mod workqueue_metrics;
pub mod write;

pub use api::{Api, ObjectList};
pub use client::Client;
pub use clock::{Clock, ManualClock, SystemClock};
pub use connect::{
    from_config, from_kubeconfig, from_kubeconfig_as, from_kubeconfig_at, from_tls, load_kubeconfig,
};
pub use event_recorder::{EventRecorder, EventType, object_reference};
pub use expectations::Expectations;
pub use fallback::Fallback;
pub use in_process::{InProcessIdentity, in_process};
pub use informer::{CachePosition, Change, CompletedList, Informer, Subscription, batch};
pub use informers::{GroupResource, Informers, Scope};
pub use key::ObjectKey;
pub use kubeconfig::read_kubeconfig;
pub use kubeconfig_tls::KubeconfigTls;
pub use leader_election::{ElectionSettings, LeaderElectionConfig, LeaderElector};
pub use list_watch::{Event, Freshness, Watch};
pub use servers::Servers;
pub use store::Store;
pub use time_slice::TimeSlice;
pub use tls::tls_config;
pub use user_agent::Component;
pub use workqueue::WorkQueue;

pub use kubeconfig::read_user_kubeconfig;
