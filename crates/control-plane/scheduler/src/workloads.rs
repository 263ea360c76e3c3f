//! Tracks Services and controllers, whose selectors group pods that have no topology spread constraints of their own.

use crate::Scheduler;
use crate::state::State;
use isopod_api::kind::ApiObject;
use isopod_api::selector::LabelSelector;
use isopod_api::view::apps::{ReplicaSet, StatefulSet};
use isopod_api::view::core::{ReplicationController, Service};
use isopod_api::view::meta::ObjectMeta;
use isopod_api::view::{StringMap, View};
use isopod_client::{Change, Informer, Informers};
use isopod_scheduler_core::workloads::having;
use std::sync::Arc;

/// The informers of Services and workload controllers.
pub(crate) struct WorkloadInformers {
    services: Informer<Service>,
    replication_controllers: Informer<ReplicationController>,
    replica_sets: Informer<ReplicaSet>,
    stateful_sets: Informer<StatefulSet>,
}

impl State {
    fn service_changed(&mut self, change: &Change<Service>) {
        let service = change.object();
        let (namespace, name) = (service.namespace(), service.name());
        let selector = service.spec().selector().if_set().map(StringMap::to_map);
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
        let (namespace, name) = (meta.namespace(), meta.name());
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
            let selector = having(&object.spec().selector().to_map());
            let gone = matches!(change, Change::Deleted(_));
            state.controller_changed("ReplicationController", object.metadata(), gone, selector);
        });
        scheduler.follow(&self.replica_sets, |state, change, _| {
            let object = change.object();
            let selector = LabelSelector::of(object.spec().selector());
            let gone = matches!(change, Change::Deleted(_));
            state.controller_changed("ReplicaSet", object.metadata(), gone, selector);
        });
        scheduler.follow(&self.stateful_sets, |state, change, _| {
            let object = change.object();
            let selector = LabelSelector::of(object.spec().selector());
            let gone = matches!(change, Change::Deleted(_));
            state.controller_changed("StatefulSet", object.metadata(), gone, selector);
        });
    }
}
