//! The TTL controller: annotates nodes with how long their kubelets may cache Secrets and ConfigMaps.
//!
//! The time grows with the number of nodes. The ranges overlap, so that a cluster whose size varies around a boundary
//! does not rewrite all its nodes each time. Matches upstream's pkg/controller/ttl.

use isopod_api::json;
use isopod_api::view::core::Node;

use crate::plan::{Action, PatchKind, Plan, Target, Tolerate};
use isopod_api::kind::ApiObject;

const ANNOTATION: &str = "node.alpha.kubernetes.io/ttl";
/// (fewest nodes, most nodes, seconds)
const RANGES: [(usize, usize, u32); 5] =
    [(0, 100, 0), (90, 500, 15), (450, 1000, 30), (900, 2000, 60), (1800, usize::MAX, 300)];

/// The range of cluster sizes that currently applies.
#[derive(Debug, Default)]
pub struct CacheTtl(usize);

impl CacheTtl {
    /// Reconciles one node of a cluster with `nodes` nodes.
    pub fn reconcile(&mut self, node: &Node, nodes: usize) -> Plan {
        while nodes > RANGES[self.0].1 {
            self.0 += 1;
        }
        while nodes < RANGES[self.0].0 {
            self.0 -= 1;
        }
        let seconds = RANGES[self.0].2.to_string();
        let mut plan = Plan::nothing();
        if node.annotations().get(ANNOTATION) != Some(&seconds) {
            let body = json!({ "metadata": { "annotations": { ANNOTATION: seconds } } });
            let gone = Tolerate { not_found: true, ..Tolerate::default() };
            plan.push(Action::patch(Target::of(node), PatchKind::Merge, body).tolerating(gone));
        }
        plan
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::meta::set_annotation;
    use crate::plan::describe;

    #[test]
    fn the_ttl_changes_only_when_the_size_leaves_its_range() {
        let mut ttl = CacheTtl::default();
        for (nodes, seconds) in
            [(1, "0"), (100, "0"), (101, "15"), (90, "15"), (89, "0"), (5000, "300"), (950, "60")]
        {
            let mut node = Node::default();
            let text = describe(&ttl.reconcile(&node, nodes));
            assert!(text.contains(&format!("{ANNOTATION:?}:{seconds:?}")), "{nodes}: {text}");
            set_annotation(node.metadata_mut(), ANNOTATION, seconds);
            assert!(ttl.reconcile(&node, nodes).is_idle());
        }
    }
}
