//! Lets a debug endpoint read the graph of a running garbage collector.

use std::sync::{Arc, Weak};

use isopod_controller_manager_core::garbage::Graph;
use parking_lot::Mutex;

/// A handle to the garbage collector's graph of owners and dependents. Clones share it.
#[derive(Clone, Default)]
pub struct OwnerGraph(Arc<Mutex<Weak<Mutex<Graph>>>>);

impl OwnerGraph {
    /// A new graph, to which the handle refers for as long as its collector keeps it.
    pub(crate) fn renew(&self) -> Arc<Mutex<Graph>> {
        let graph = Arc::default();
        *self.0.lock() = Arc::downgrade(&graph);
        graph
    }

    /// See [`Graph::dot`]. `None` while this process runs no garbage collector.
    pub fn dot(&self, uids: &[String]) -> Option<String> {
        let graph = self.0.lock().upgrade()?;
        Some(graph.lock().dot(uids))
    }
}
