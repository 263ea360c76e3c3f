//! Tracks Services and controllers, whose selectors group pods that have no topology spread constraints of their own.

use crate::Scheduler;
use crate::state::State;
use isopod_api::selector::LabelSelector;
use isopod_client::{Change, Informer, Informers};
use isopod_scheduler_core::workloads::having;
use k8s_openapi::api::apps::v1::{ReplicaSet, StatefulSet};
use k8s_openapi::api::core::v1::{ReplicationController, Service};
use kube::api::ObjectMeta;
use std::sync::Arc;

/// The informers of Services and workload controllers.
pub(crate) struct WorkloadInformers {
    services: Informer<Service>,
    replication_controllers: Informer<ReplicationController>,
    replica_sets: Informer<ReplicaSet>,
    stateful_sets: Informer<StatefulSet>,
}

fn names(meta: &ObjectMeta) -> (&str, &str) {
    (meta.namespace.as_deref().unwrap_or_default(), meta.name.as_deref().unwrap_or_default())
}

impl State {
    fn service_changed(&mut self, change: &Change<Service>) {
        let service = change.object();
        let (namespace, name) = names(&service.metadata);
        let selector = service.spec.as_ref().and_then(|spec| spec.selector.as_ref());
        let selector = selector.filter(|_| !matches!(change, Change::Deleted(_)));
        self.cache.workloads.set_service(namespace, name, selector);
    }

    fn controller_changed(
        &mut self,
        kind: &'static str,
        meta: &ObjectMeta,
        gone: bool,
        selector: LabelSelector,
    ) {
        let (namespace, name) = names(meta);
        match gone {
            true => self.cache.workloads.remove_controller(kind, namespace, name),
            false => self.cache.workloads.set_controller(kind, namespace, name, selector),
        }
    }
}

impl WorkloadInformers {
    pub(crate) fn new(informers: &Informers) -> Self {
        WorkloadInformers {
            services: informers.get(),
            replication_controllers: informers.get(),
            replica_sets: informers.get(),
            stateful_sets: informers.get(),
        }
    }

    pub(crate) async fn wait_synced(&self) {
        self.services.wait_synced().await;
        self.replication_controllers.wait_synced().await;
        self.replica_sets.wait_synced().await;
        self.stateful_sets.wait_synced().await;
    }

    pub(crate) fn follow(&self, scheduler: &Arc<Scheduler>) {
        scheduler.follow(&self.services, |state, change, _| state.service_changed(change));
        scheduler.follow(&self.replication_controllers, |state, change, _| {
            let object = change.object();
            let labels = object.spec.as_ref().and_then(|spec| spec.selector.as_ref());
            let selector = labels.map(having).unwrap_or_default();
            let gone = matches!(change, Change::Deleted(_));
            state.controller_changed("ReplicationController", &object.metadata, gone, selector);
        });
        scheduler.follow(&self.replica_sets, |state, change, _| {
            let object = change.object();
            let selector = LabelSelector::of(object.spec.as_ref().map(|spec| &spec.selector));
            let gone = matches!(change, Change::Deleted(_));
            state.controller_changed("ReplicaSet", &object.metadata, gone, selector);
        });
        scheduler.follow(&self.stateful_sets, |state, change, _| {
            let object = change.object();
            let selector = LabelSelector::of(object.spec.as_ref().map(|spec| &spec.selector));
            let gone = matches!(change, Change::Deleted(_));
            state.controller_changed("StatefulSet", &object.metadata, gone, selector);
        });
    }
}
