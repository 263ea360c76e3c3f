//! The Container Runtime Interface (CRI v1): messages, and the traits that a runtime offers to a kubelet.
//!
//! The built-in runtime implements the traits in-process; [`grpc::connect`] implements them for any runtime
//! behind a unix socket, and [`grpc::serve`] offers an implementation of them on a unix socket to `crictl`
//! and to upstream's kubelet. Callers cannot tell which one they hold.

mod error;
pub mod grpc;
mod network;
mod reference;
mod service;
pub mod v1;

pub use error::{Code, Error};
pub use network::{HostPort, NoPodNetwork, PodNetwork, PodNetworkRequest};
pub use reference::{Reference, ReferenceError};
pub use service::{EventStream, ImageService, RuntimeService};

/// Key in the verbose status of isopod's runtime whose value is the reason why user namespaces are unsupported. CRI
/// itself only reports that they are.
pub const NO_USER_NAMESPACES: &str = "noUserNamespaces";

/// The image name for which `RemoveImage` of isopod's runtime frees the space of failed and cancelled pulls. CRI has no
/// call for that, and to other runtimes it is an absent image.
pub const UNFINISHED_PULLS: &str = "isopod.invalid/unfinished-pulls";
