//! Runs the PodDisruptionBudget (PDB) controller, triggered by changes to pods and to the scale of their workloads.
//!
//! Built-in workloads are read from the caches; any other controller is queried through its `scale` subresource. That
//! cannot be watched, so it is read again every 30 s. Unlike upstream, a change of a pod recomputes every PDB that
//! selects it, so that all stay current.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use isopod_api::kind::{ApiObject, BuiltInKind};
use isopod_api::object::split_api_version;
use isopod_api::selector::LabelSelector;
use isopod_api::view::apps::{Deployment, ReplicaSet, StatefulSet};
use isopod_api::view::core::{Pod, ReplicationController};
use isopod_api::view::meta::OwnerReference;
use isopod_api::view::policy::PodDisruptionBudget;
use isopod_client::{Change, Client, Informer, ObjectKey, Store};
use isopod_controller_manager_core::disruption::{
    ScaleError, Workload, check_pod, needs_workloads, reconcile, stale_at,
};
use isopod_controller_manager_core::plan::{Plan, Target};
use isopod_controller_manager_core::pods as podview;

use crate::context::Context;
use crate::control_loop::{ControlLoop, Running};
use crate::discovery::Mapper;
use crate::projection::PodsByLabels;
use crate::request;
use crate::selectors::Selectors;

/// How often a `scale` subresource is read again, since no informer reports its changes.
const SCALE_RESYNC: Duration = Duration::from_secs(30);

fn is_relevant_change(old: &Pod, new: &Pod) -> bool {
    old.deleting() != new.deleting()
        || old.labels() != new.labels()
        || old.owners() != new.owners()
        || podview::is_ready(old) != podview::is_ready(new)
        || podview::phase(old) != podview::phase(new)
}

fn group(owner: &OwnerReference) -> &str {
    split_api_version(owner.api_version()).0
}

/// The object that the reference names, if the cache has it with that UID.
fn resolve<K: BuiltInKind>(store: &Store<K>, namespace: &str, owner: &OwnerReference) -> Option<Arc<K>> {
    store.find(namespace, owner.name()).filter(|found| found.uid() == owner.uid())
}

struct Finder {
    deployments: Store<Deployment>,
    sets: Store<ReplicaSet>,
    stateful: Store<StatefulSet>,
    controllers: Store<ReplicationController>,
    mapper: Mapper,
}

impl Finder {
    /// The workloads of the pods by the UID of their controller, and whether a `scale` subresource was read.
    async fn workloads(
        &self,
        pods: &[Arc<Pod>],
        client: &Client,
    ) -> Result<(BTreeMap<String, Workload>, bool), ScaleError> {
        let (mut found, mut any_live) = (BTreeMap::new(), false);
        let mut failures = BTreeMap::<&str, ScaleError>::new();
        for pod in pods {
            let Some(owner) = pod.controller().filter(|owner| !found.contains_key(owner.uid())) else {
                continue;
            };
            if failures.get(owner.uid()).is_some_and(|error| error.is_harmless_for(pod)) {
                continue;
            }
            let workload = match self.cached(pod.namespace(), owner) {
                Some(workload) => workload,
                None => {
                    any_live = true;
                    match self.live(pod, owner, client).await {
                        Err(error) if error.is_harmless_for(pod) => {
                            failures.insert(owner.uid(), error);
                            continue;
                        }
                        workload => workload?,
                    }
                }
            };
            found.insert(owner.uid().to_owned(), workload);
        }
        Ok((found, any_live))
    }

    fn cached(&self, namespace: &str, owner: &OwnerReference) -> Option<Workload> {
        let (uid, replicas) = match (group(owner), owner.kind()) {
            ("apps" | "extensions", "ReplicaSet") => {
                let set = resolve(&self.sets, namespace, owner)?;
                match set.controller().filter(|above| above.kind() == "Deployment") {
                    Some(above) => {
                        let deployment = resolve(&self.deployments, namespace, above)?;
                        (above.uid().to_owned(), deployment.spec().replicas())
                    }
                    None => (owner.uid().to_owned(), set.spec().replicas()),
                }
            }
            ("apps", "StatefulSet") => {
                (owner.uid().to_owned(), resolve(&self.stateful, namespace, owner)?.spec().replicas())
            }
            ("", "ReplicationController") => {
                (owner.uid().to_owned(), resolve(&self.controllers, namespace, owner)?.spec().replicas())
            }
            _ => return None,
        };
        Some(Workload { uid, replicas: replicas.unwrap_or(1) })
    }

    async fn live(&self, pod: &Pod, owner: &OwnerReference, client: &Client) -> Result<Workload, ScaleError> {
        let served = self.mapper.find(client, group(owner), owner.kind()).await.map_err(request::error)?;
        let served = served.ok_or_else(|| ScaleError::UnknownKind {
            kind: owner.kind().to_owned(),
            api_version: owner.api_version().to_owned(),
        })?;
        let namespace = served.namespaced.then(|| pod.namespace().to_owned());
        let target = Target { resource: served.resource, namespace, name: owner.name().to_owned() };
        let missing = || ScaleError::NoController(pod.name().to_owned());
        match request::scale(client, &target).await {
            Ok(scale) if scale.metadata().uid() == owner.uid() => {
                Ok(Workload { uid: owner.uid().to_owned(), replicas: scale.spec().replicas() })
            }
            Ok(_) => Err(missing()),
            Err(error) if error.is_not_found() => {
                // The kind may have changed its version or its subresources.
                self.mapper.reset();
                let name = format!("{}.{}", target.resource.plural, target.resource.group);
                Err(if served.scalable {
                    missing()
                } else {
                    ScaleError::NotScalable(name.trim_end_matches('.').to_owned())
                })
            }
            Err(error) => Err(error.into()),
        }
    }
}

/// Scaling, orphaning, adopting or deleting a workload changes the expected pod count of its PDBs, even if no pod
/// changes.
fn on_resize<K: BuiltInKind>(
    control: &mut ControlLoop,
    workloads: &Informer<K>,
    budgets: Store<PodDisruptionBudget>,
    replicas: fn(&K) -> Option<i64>,
) {
    control.on(workloads, move |queue, change| {
        let is_resized = match change {
            Change::Added(_) => false,
            Change::Updated { old, new } => {
                replicas(old) != replicas(new)
                    || old.controller() != new.controller()
                    || old.uid() != new.uid()
            }
            Change::Deleted(_) => true,
        };
        if is_resized {
            for budget in budgets
                .list_namespace(change.object().namespace())
                .iter()
                .filter(|budget| needs_workloads(budget))
            {
                queue.add(ObjectKey::of(budget.as_ref()));
            }
        }
    });
}

pub(crate) fn register(context: &Context) -> Option<Running> {
    let informers = &context.informers;
    let budgets = informers.get::<PodDisruptionBudget>();
    let pods = informers.get::<Pod>();
    let (deployments, sets) = (informers.get::<Deployment>(), informers.get::<ReplicaSet>());
    let (stateful, controllers) = (informers.get::<StatefulSet>(), informers.get::<ReplicationController>());

    let mut control = ControlLoop::new(context, "disruption", "disruption-controller");
    control.component("controllermanager");
    control.of(&budgets);
    let (selectors, by_labels) = (Selectors::of(&budgets), PodsByLabels::of(context));
    control.on(&pods, move |queue, change| {
        if let Change::Updated { old, new } = change {
            if !is_relevant_change(old, new) {
                return;
            }
            if old.labels() != new.labels() {
                selectors.wake(queue, old.as_ref());
            }
        }
        selectors.wake(queue, change.object().as_ref());
    });
    on_resize(&mut control, &deployments, budgets.store(), |w| w.spec().replicas());
    on_resize(&mut control, &sets, budgets.store(), |w| w.spec().replicas());
    on_resize(&mut control, &stateful, budgets.store(), |w| w.spec().replicas());
    on_resize(&mut control, &controllers, budgets.store(), |w| w.spec().replicas());
    let finder = Arc::new(Finder {
        deployments: deployments.store(),
        sets: sets.store(),
        stateful: stateful.store(),
        controllers: controllers.store(),
        mapper: Mapper::default(),
    });
    let (budgets, pods, context) = (budgets.store(), by_labels, context.clone());
    let pacing = control.pacing();
    let pod_checks = register_pod_checks(&context);
    let main = control.run_with_reads(move |key, _, client| {
        let (budgets, pods, finder, context) =
            (budgets.clone(), pods.clone(), finder.clone(), context.clone());
        let pacing = pacing.clone();
        async move {
            let Some(budget) = budgets.get(&key) else { return Ok(Plan::nothing()) };
            let selector = LabelSelector::of(budget.spec().selector());
            let selected = pods.select(budget.namespace(), &selector);
            // Evictions wait for the status, and are allowed by it.
            pacing.urgent(&key, selected.len());
            let sized = if needs_workloads(&budget) { selected.as_slice() } else { &[] };
            let found = finder.workloads(sized, &client).await;
            let resync = !matches!(found, Ok((_, false)));
            let mut plan =
                reconcile(&budget, &selected, &found.map(|(workloads, _)| workloads), context.now());
            if resync {
                plan.requeue(SCALE_RESYNC);
            }
            Ok(plan)
        }
    });
    Some(Box::pin(async move {
        tokio::join!(main, pod_checks);
    }))
}

/// Resets stale `DisruptionTarget` conditions, and warns of pods that several PDBs select.
fn register_pod_checks(context: &Context) -> Running {
    let (budgets, pods) = (context.informers.get::<PodDisruptionBudget>(), context.informers.get::<Pod>());
    let mut control = ControlLoop::new(context, "stale_pod_disruption", "disruption-controller");
    control.component("controllermanager");
    control.workers(1);
    control.needs(&budgets);
    let budgets = Selectors::of(&budgets);
    let selecting = move |pod: &Pod| budgets.selecting(pod);
    let of = selecting.clone();
    control.on(&pods, move |queue, change| {
        let pod: &Pod = change.object();
        if stale_at(pod).is_some() || of(pod).len() > 1 {
            queue.add(change.key());
        }
    });
    let (pods, context) = (pods.store(), context.clone());
    control.run(move |key, _| {
        pods.get(key).map_or_else(Plan::nothing, |pod| check_pod(&pod, &selecting(&pod), context.now()))
    })
}
