//! A Service whose workload has no pods.

mod asleep;
mod cannot_wake;
mod scaled_to_zero;

use isopod_api::view::AnyObject;
use isopod_api::view::View;
use isopod_api::view::apps::Deployment;
use isopod_api::view::batch::CronJob;
use isopod_api::view::core::Service;

use crate::network::cluster::{Cluster, subject_of};
use crate::network::service::Client;
use crate::{Resource, Step};

/// `None` if no workload would have pods that the Service selects.
pub(super) fn check(cluster: &Cluster<'_>, service: &Service, client: Client<'_>) -> Option<Vec<Step>> {
    let subject = subject_of(&Resource::SERVICES, service);
    let slices = cluster.slices(&subject.namespace, &subject.name);
    let resources = [
        Resource::DEPLOYMENTS,
        Resource::STATEFUL_SETS,
        Resource::DAEMON_SETS,
        Resource::JOBS,
        Resource::CRON_JOBS,
    ];
    let lists = resources
        .map(|resource| (cluster.facts.list::<AnyObject>(&resource, Some(&subject.namespace)), resource));
    let slices = match slices {
        Ok(slices) => slices,
        Err(why) => return Some(vec![Step::unchecked(subject, "whether the Service is asleep", &why)]),
    };
    let asleep = asleep::check(service, &slices)
        .map(|step| vec![cannot_wake::check(cluster, service, client).unwrap_or(step)]);
    let mut matching = Vec::new();
    for (list, resource) in lists {
        let list = match list {
            Ok(list) => list,
            Err(_) if asleep.is_some() => return asleep,
            Err(why) => return Some(vec![Step::unchecked(subject, "why the Service has no pods", &why)]),
        };
        for workload in list {
            let spec = workload.json().view::<Deployment>().spec();
            let template = if resource == Resource::CRON_JOBS {
                workload.json().view::<CronJob>().spec().job_template().spec().template()
            } else {
                spec.template()
            };
            if service
                .spec()
                .selector()
                .iter()
                .all(|(key, value)| template.metadata().labels().get(key) == Some(value))
            {
                matching.push((spec.replicas() == Some(0), subject_of(&resource, workload)));
            }
        }
    }
    // A workload that has replicas is awake, and something else keeps its pods away.
    if asleep.is_some() && matching.iter().all(|(is_stopped, _)| *is_stopped) {
        return asleep;
    }
    let (is_stopped, workload) = matching.into_iter().min_by_key(|(is_stopped, _)| *is_stopped)?;
    if cluster.is_survey {
        return Some(Vec::new());
    }
    if is_stopped {
        return Some(vec![scaled_to_zero::step(workload, client)]);
    }
    let mut steps = vec![Step::unexplained(
        subject.clone(),
        format!("{subject} selects the pods of {workload}, which has none"),
    )];
    steps.extend(crate::workloads::object(&workload, cluster.facts));
    Some(steps)
}
