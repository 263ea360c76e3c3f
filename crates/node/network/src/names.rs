//! The names and numbers by which the pod network recognizes what it has created on a host.

/// Name of the bridge.
pub const BRIDGE: &str = "isopod0";

/// Name of the nft tables.
pub const TABLE: &str = "isopod-net";

/// Route protocol number that distinguishes isopod's routes from the administrator's.
pub const ROUTE_PROTOCOL: u8 = 118;
