//! What a controller deletes goes with its dependents. Only a user asks for orphans, which nothing would clean up.

use isopod_api::Value;

use super::rules::Rules;
use super::sight::insist;
use crate::checks::Verdict;
use crate::world::{World, Write};

/// The controllers that delete owners of pods. The garbage collector follows the policy that it finds on an object.
const CONTROLLERS: [&str; 3] =
    ["cronjob-controller", "deployment-controller", "ttl-after-finished-controller"];

#[derive(Default)]
pub(super) struct Cascade;

impl Rules for Cascade {
    fn write(&mut self, write: &Write, _: &World) -> Verdict {
        if !write.starts_deletion() || !CONTROLLERS.iter().any(|controller| write.is_by(controller)) {
            return Ok(());
        }
        let orphans = |object: &Value| object.metadata().finalizers().contains("orphan");
        let cascades = write.old.as_ref().is_some_and(orphans) || !write.new.as_ref().is_some_and(orphans);
        insist(write, cascades, "controller-orphans-dependents", || "its policy is Orphan".into())
    }
}

#[cfg(test)]
mod tests {
    use isopod_api::json;

    use super::super::trial::{Trial, object};
    use super::*;

    #[test]
    fn only_a_user_deletes_without_the_dependents() {
        let [a, b, c] = ["a", "b", "c"].map(|name| object("Job", name, json!({})));
        let deleted = |finalizer: &str| json!({"metadata": {"deletionTimestamp": "2030-01-01T00:01:00Z", "finalizers": [finalizer]}});
        let mut trial = Trial::of::<Cascade>(&[&a, &b, &c]);
        assert_eq!(trial.patch(&a, deleted("orphan")), "ok");
        assert_eq!(trial.by("cronjob-controller").patch(&b, deleted("foregroundDeletion")), "ok");
        assert_eq!(trial.patch(&c, deleted("orphan")), "controller-orphans-dependents");
    }
}
