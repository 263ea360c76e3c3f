//! gRPC APIs of plugins. For the kubelet: plugin registration, CSI node calls, device plugins and DRA. For the API
//! server: KMS, Konnectivity and external token signers.
//!
//! Plugins are servers on Unix sockets. Kubelet plugin calls are unary, except for the device health streams. Messages
//! contain the published fields that are used here; both ends skip unknown fields.

pub mod csi;
pub mod device_plugin;
pub mod dra;
pub mod dra_health;
pub mod external_jwt;
pub mod kms;
pub mod konnectivity;
pub mod pod_resources;
pub mod pods;
pub mod registration;
mod serve;
mod socket;

pub use serve::{Responses, StreamHandler, UnaryHandler, accept, listen, serve, serve_streams};
pub use socket::{Bytes, Error, ResponseStream, Socket};
pub use tonic::{Code, Status};
