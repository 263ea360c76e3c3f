//! Joining servers, nodes and users to a cluster, and the state that each keeps.
//!
//! In a high availability (HA) control plane, each server runs an etcd member and an API server. The first server is
//! started, or later restarted, with `--cluster-init`, which gives it a single-member etcd with peer TLS. Further
//! servers use a [`Token`] to fetch the cluster's CAs ([`Server::prepare`]), join etcd as learners, and are promoted to
//! voting members once they have caught up ([`Member`]). A server leaves when its member is removed ([`members`]) or its
//! Node is deleted. The servers pass on the steps of a CA rotation ([`shared_cas`]), and can share a [`VirtualIp`].
//!
//! Instead of a token, the administrator may give all machines one [`SharedSecret`].
//!
//! A node also presents a token, and gets a certificate ([`join`]) but none of the cluster's keys. With another token,
//! it replaces credentials that no longer work ([`recovery`]). The local user of a server gets a context in their kubeconfig ([`user_kubeconfig`]); other users get their own kubeconfigs ([`people`]).

mod accepted_token;
mod ca_proof;
mod deleted_nodes;
mod deletion_record;
mod error;
mod failover;
mod follow;
#[cfg(any(test, feature = "fuzzing"))]
pub mod fuzz;
mod group;
mod image_settings;
mod join_request;
mod joined;
mod lost_endpoints;
mod member;
pub mod members;
mod node_settings;
mod objects;
mod old_member;
pub mod recovery;
mod rejoin;
mod restored;
mod seal;
mod server;
mod server_url;
pub mod shared_cas;
mod shared_secret;
mod shared_tokens;
mod stale_store;
mod token;
pub mod tokens;
pub mod user_access;
pub mod user_kubeconfig;
mod vip;

pub use deleted_nodes::remove_members_of_deleted_nodes;
pub use error::Error;
pub use follow::{follow, server_urls};
pub use image_settings::ImageSettings;
pub use join_request::Join;
pub use joined::{Joined, join};
pub use lost_endpoints::expire_lost_endpoints;
pub use member::{Member, Services};
pub use node_settings::NodeSettings;
pub use old_member::{TargetCluster, check_node_token};
pub use server::{Server, settings_path};
pub use shared_secret::{JoinToken, SharedSecret};
pub use shared_tokens::SharedTokens;
pub use stale_store::StaleUntil;
pub use token::Token;
pub use vip::{OwnApiServer, VirtualIp, VirtualIpLease};
