//! The flag with which a server or agent opts out of cluster-wide upgrades.

use super::Switch as _;
use clap::Args;

/// Flags of a server or agent about upgrades.
#[derive(Args, Debug, Clone)]
pub(crate) struct RemoteUpgradeFlags {
    /// Let `isopod upgrade` on a server replace this node's binary
    #[arg(long, switch = true, help_heading = "Node")]
    pub(crate) allow_remote_upgrade: bool,
}
