//! fake-nodes
