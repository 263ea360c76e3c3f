//! What a server reports on the objects that it serves: their statuses, and events for the warnings of Ingresses.

use crate::publish::is_settled;
use crate::sources::Sources;
use futures::StreamExt;
use isopod_client::{Api, EventRecorder, EventType, ObjectKey};
use isopod_ingress_core::{Status, Warning};
use k8s_openapi::api::core::v1::ObjectReference;
use kube::Client;
use kube::api::PostParams;
use kube::core::{DynamicObject, TypeMeta};
use std::collections::{HashMap, HashSet};

/// Maximum number of concurrent status updates.
const WRITES_MAX: usize = 16;

/// Writes statuses and events.
pub(crate) struct Reports {
    client: Client,
    events: EventRecorder,
    /// Current warnings that have already been reported, by Ingress.
    told: HashMap<ObjectKey, HashSet<Warning>>,
}

impl Reports {
    pub(crate) fn new(client: Client, node: &str) -> Self {
        let events = EventRecorder::new(client.clone(), "isopod-ingress", node);
        Self { client, events: events.of(isopod_metrics::Target::Ingress), told: HashMap::new() }
    }

    /// Emits an Event for each warning of an Ingress that has not been reported yet.
    pub(crate) fn warn(&mut self, key: &ObjectKey, warnings: Vec<Warning>) {
        let told = self.told.remove(key).unwrap_or_default();
        let warnings: HashSet<_> = warnings.into_iter().collect();
        for warning in warnings.difference(&told) {
            let about = ObjectReference {
                api_version: Some("networking.k8s.io/v1".to_owned()),
                kind: Some("Ingress".to_owned()),
                namespace: Some(warning.namespace.clone()),
                name: Some(warning.name.clone()),
                uid: Some(warning.uid.clone()),
                ..ObjectReference::default()
            };
            self.events.event(about, EventType::Warning, warning.reason, warning.text.clone());
        }
        if !warnings.is_empty() {
            self.told.insert(key.clone(), warnings);
        }
    }

    /// Like [`warn`](Self::warn), with the warnings of all Ingresses.
    pub(crate) fn warn_all(&mut self, warnings: Vec<Warning>) {
        let mut all: HashMap<ObjectKey, Vec<Warning>> = HashMap::new();
        for warning in warnings {
            all.entry(ObjectKey::new(&warning.namespace, &warning.name)).or_default().push(warning);
        }
        self.told.retain(|key, _| all.contains_key(key));
        for (key, warnings) in all {
            self.warn(&key, warnings);
        }
    }

    /// Writes statuses. A rejected update does not block the others.
    pub(crate) async fn write_all(
        &self,
        statuses: Vec<Status>,
        sources: &Sources,
    ) -> Result<(), kube::Error> {
        let writes: Vec<_> = statuses.into_iter().map(|status| self.write(status, sources)).collect();
        let written: Vec<_> = futures::stream::iter(writes).buffer_unordered(WRITES_MAX).collect().await;
        written.into_iter().collect()
    }

    async fn write(&self, status: Status, sources: &Sources) -> Result<(), kube::Error> {
        let Some((resource, objects)) = sources.kind(status.kind) else { return Ok(()) };
        let Some(object) = objects.store().find(&status.namespace, &status.name) else { return Ok(()) };
        let mut object = DynamicObject::clone(&object);
        object.types =
            Some(TypeMeta { api_version: resource.api_version.clone(), kind: resource.kind.clone() });
        object.data["status"] = status.status;
        let api: Api<DynamicObject> = match status.namespace.as_str() {
            "" => Api::all_with(self.client.clone(), resource),
            namespace => Api::namespaced_with(self.client.clone(), namespace, resource),
        };
        match api.replace_status(&status.name, &PostParams::default(), &object).await {
            // A conflict means that the object changed, which triggers another sync.
            Err(error) if !is_settled(&error) => Err(error),
            _ => Ok(()),
        }
    }
}
