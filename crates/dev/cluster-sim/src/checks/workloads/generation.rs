//! `generation` and `observedGeneration` never fall, and the second never exceeds the first.

use isopod_api::Value;

use super::rules::Rules;
use super::sight::insist;
use crate::checks::Verdict;
use crate::world::{World, Write};

#[derive(Default)]
pub(super) struct Generations;

impl Rules for Generations {
    fn write(&mut self, write: &Write, world: &World) -> Verdict {
        let (Some(old), Some(new)) = (&write.old, &write.new) else { return Ok(()) };
        let (before, generation) = (old.metadata().generation(), new.metadata().generation());
        insist(write, before <= generation, "generation-falls", || format!("from {before} to {generation}"))?;
        let observed = |object: &Value| object["status"]["observedGeneration"].as_i64().unwrap_or(0);
        let (was, is) = (observed(old), observed(new));
        // Several components patch a pod's status without a resource version, and a kubelet outlives a restore.
        let is_pod = write.kind == "Pod";
        insist(write, was <= is || is_pod, "observed-generation-falls", || format!("from {was} to {is}"))?;
        let is_excused = was == is || (is_pod && world.restored.is_some());
        insist(write, is <= generation || is_excused, "observed-generation-is-ahead", || {
            format!("it is {is}, and the generation {generation}")
        })
    }
}

#[cfg(test)]
mod tests {
    use isopod_api::json;

    use super::super::trial::{Trial, object};
    use super::*;

    #[test]
    fn observed_generation_follows_the_generation() {
        let set = object("ReplicaSet", "a", json!({"metadata": {"generation": 2}}));
        let mut trial = Trial::of::<Generations>(&[&set]);
        let verdicts =
            [2, 1, 3].map(|number| trial.patch(&set, json!({"status": {"observedGeneration": number}})));
        assert_eq!(verdicts, ["ok", "observed-generation-falls", "observed-generation-is-ahead"]);
    }
}
