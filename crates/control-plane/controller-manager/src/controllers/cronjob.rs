//! Runs the CronJob controller, triggered by Job changes and timers.

use std::sync::Arc;

use isopod_api::kind::ApiObject;
use isopod_api::view::batch::{CronJob, Job};
use isopod_client::store::{BY_CONTROLLER_UID, controller_uid};
use isopod_controller_manager_core::cronjob::{delay_after_update, reconcile};
use isopod_controller_manager_core::plan::{ApiError, Plan};
use jiff::tz::TimeZone;

use crate::context::Context;
use crate::control_loop::{ControlLoop, Running};
use crate::request;

pub(crate) fn register(context: &Context) -> Option<Running> {
    let crons = context.informers.get::<CronJob>();
    let jobs = context.informers.get::<Job>();
    jobs.add_index(BY_CONTROLLER_UID, controller_uid);
    let mut control = ControlLoop::new(context, "cronjob", "cronjob-controller");
    let clock = context.clock.clone();
    control
        .of_delaying(&crons, move |old, new| delay_after_update(old, new, zone(new).as_ref(), clock.now()));
    control.remembers(&crons);
    control.owns::<CronJob, Job>(&jobs, |_, _| {});
    let (crons, jobs, context) = (crons.store(), jobs.store(), context.clone());
    Some(control.run_with_reads(move |key, settled, client| {
        let (crons, jobs, context) = (crons.clone(), jobs.clone(), context.clone());
        async move {
            let Some(cron) = crons.get(&key).filter(|_| settled) else { return Ok(Plan::nothing()) };
            let mut mine = jobs.by_index(BY_CONTROLLER_UID, cron.uid());
            add_uncached(&cron, &mut mine, &client).await?;
            Ok(reconcile(&cron, &mine, zone(&cron).as_ref(), context.now()))
        }
    }))
}

/// The CronJob's time zone; `None` if its name is unknown. Unlike upstream, the default is UTC and not the machine's
/// zone, so that a schedule does not depend on which server is the leader.
fn zone(cron: &CronJob) -> Option<TimeZone> {
    cron.spec().time_zone().map_or(Some(TimeZone::UTC), |name| TimeZone::get(name).ok())
}

/// Adds the active Jobs that the cache lacks. Treating them as deleted would defeat the concurrency policy.
async fn add_uncached(
    cron: &CronJob,
    jobs: &mut Vec<Arc<Job>>,
    client: &isopod_client::Client,
) -> Result<(), ApiError> {
    for entry in cron.status().active().iter().filter(|entry| !entry.name().is_empty()) {
        let is_entry = |job: &Job| entry.uid() == job.uid();
        if !jobs.iter().any(|job| is_entry(job)) {
            let live: Option<Job> = request::find(client, cron.namespace(), entry.name()).await?;
            jobs.extend(live.filter(|job| is_entry(job) && job.controlled_by(cron.uid())).map(Arc::new));
        }
    }
    Ok(())
}
