//! A claim that a pod names and that does not exist.

use isopod_api::view::View;
use isopod_api::view::batch::CronJob;
use isopod_api::view::batch::Job;
use isopod_api::view::core::{Pod, PodSpec};

use crate::workloads::case::Case;
use crate::workloads::kinds::WORKLOADS;
use crate::workloads::text::absent;
use crate::workloads::typo;
use crate::{Cause, Resource, Step};

pub(super) fn explain(case: &Case, name: &str) -> Step {
    let message = absent(case.scope.facts, &Resource::CLAIMS, case.namespace(), name);
    let step = case.problem(Cause::ClaimNotFound, message, "create the claim, or correct `claimName`");
    let right = typo::meant(case, &Resource::CLAIMS, name).filter(|right| is_unused(case, right));
    typo::correcting(case, step, name, right, |path, _| path.ends_with("/persistentVolumeClaim/claimName"))
}

/// Whether it is certain that a claim does not hold another workload's data.
fn is_unused(case: &Case, claim: &str) -> bool {
    let uses = |object: &&Pod| {
        let jobs = [Job::of(object.json()).spec(), CronJob::of(object.json()).spec().job_template().spec()];
        let specs = jobs.map(|job| job.template().spec()).into_iter().chain([object.spec()]);
        let mut volumes = specs.flat_map(PodSpec::volumes);
        volumes.any(|volume| volume.persistent_volume_claim().claim_name() == claim)
    };
    let lists: Vec<_> = WORKLOADS
        .iter()
        .chain([&Resource::PODS])
        .map(|resource| case.scope.facts.list::<Pod>(resource, Some(case.namespace())))
        .collect();
    lists.iter().all(|list| list.as_ref().is_ok_and(|objects| !objects.iter().any(uses)))
        && super::template::of(case.scope, case.namespace(), claim).is_none()
}
