//! What holds for every plan, whichever controller made it.
//!
//! A view reads an absent field as empty, so a controller that reads the wrong object plans a write without a name or
//! an owner without a UID. The API server would refuse the first, and the garbage collector would act on the second.

use std::collections::BTreeSet;

use isopod_api::view::View as _;
use isopod_api::view::meta::ObjectMeta;

use super::{Action, Plan, Write};

impl Plan {
    /// Checks the plan in a build with debug assertions.
    ///
    /// # Panics
    /// If the controller that made the plan has a bug.
    pub fn assert_invariants(&self) {
        if !cfg!(debug_assertions) {
            return;
        }
        let mut deleted = BTreeSet::new();
        for action in self.actions() {
            assert_eq!(action.fault(), None, "in {action:?}");
            if let Write::Delete { target, uid, .. } = &action.write {
                assert!(deleted.insert((target, uid)), "a plan deletes an object once: {action:?}");
            }
        }
    }
}

impl Action {
    fn fault(&self) -> Option<&'static str> {
        let is_named = !self.write.target().name.is_empty();
        let mut events = self.on_ok.iter().chain(&self.on_err);
        if events.any(|event| event.regarding.kind().is_empty() || event.regarding.name().is_empty()) {
            return Some("an event is about no object");
        }
        if self.guard.as_ref().is_some_and(|guard| guard.uid.is_empty() || guard.target.name.is_empty()) {
            return Some("a guard names no object");
        }
        match &self.write {
            Write::Create { body, .. } => {
                let body = body.value();
                let metadata = ObjectMeta::of(&body["metadata"]);
                if !is_named && metadata.generate_name().is_empty() {
                    return Some("a new object has no name");
                }
                let owner = metadata.controller();
                owner
                    .filter(|it| [it.api_version(), it.kind(), it.name(), it.uid()].contains(&""))
                    .map(|_| "a new object has an incomplete reference to its controller")
            }
            Write::Delete { uid: Some(uid), .. } if uid.is_empty() => Some("a precondition has no UID"),
            Write::DeleteCollection { .. } => None,
            Write::Update { .. } | Write::Patch { .. } | Write::Delete { .. } => {
                (!is_named).then_some("a write names no object")
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use isopod_api::view::core::Pod;
    use isopod_api::{Value, json};

    use super::*;

    fn pod(metadata: Value) -> Pod {
        Pod::from_json(json!({"metadata": metadata}))
    }

    #[test]
    fn a_write_needs_a_name_and_a_complete_owner() {
        let owned = |uid: &str| {
            let owner =
                json!({"apiVersion": "v1", "kind": "Node", "name": "n", "uid": uid, "controller": true});
            Action::create(&pod(json!({"generateName": "a-", "ownerReferences": [owner]}))).fault()
        };
        assert_eq!(owned("1"), None);
        assert_eq!(owned(""), Some("a new object has an incomplete reference to its controller"));
        assert_eq!(Action::create(&pod(json!({}))).fault(), Some("a new object has no name"));
        assert_eq!(Action::delete(&pod(json!({}))).fault(), Some("a write names no object"));
    }
}
