//! Runs the admission plugins of the core crate, fetching the objects that they need from the watch cache.

use std::sync::Arc;
use std::time::Duration;

use async_trait::async_trait;
use isopod_api::status::Status;
use isopod_api::{Value, json};
use isopod_apiserver_core::admission::{Handler, Lookup, Operation, Plugin, Query, Request, Settings, View};

use crate::layers::{Admission, AdmissionPhase, AdmissionRequest, Objects, Rollbacks};

/// How often, and at what interval, the cache is checked for an expected object. Upstream waits about as long.
const EXPECTED_POLLS: u32 = 70;
const EXPECTED_INTERVAL: Duration = Duration::from_millis(20);

/// A pure plugin with the objects it looks at.
pub(super) struct Pure {
    plugin: &'static Plugin,
    objects: Arc<dyn Objects>,
    settings: Arc<Settings>,
}

impl Pure {
    pub(super) fn new(plugin: &'static Plugin, objects: Arc<dyn Objects>, settings: Arc<Settings>) -> Self {
        Self { plugin, objects, settings }
    }

    async fn answer(&self, query: &Query) -> Result<Vec<Arc<Value>>, Status> {
        match query {
            Query::List { group, resource, namespace } => {
                self.objects.shared_list(group, resource, namespace).await
            }
            Query::Get { group, resource, namespace, name, lookup: Lookup::Labels } => {
                let labels = self.objects.labels(group, resource, namespace, name).await?;
                Ok(Vec::from_iter(
                    labels.map(|labels| Arc::new(json!({"metadata": {"labels": Value::Object(labels)}}))),
                ))
            }
            Query::Get { group, resource, namespace, name, lookup } => {
                let mut found = self.objects.shared(group, resource, namespace, name).await?;
                if found.is_none() {
                    // It may be too new to be in the cache.
                    found = self.objects.get_latest(group, resource, namespace, name).await?.map(Arc::new);
                }
                let mut polls = if *lookup == Lookup::Expected { EXPECTED_POLLS } else { 0 };
                while found.is_none() && polls > 0 {
                    polls -= 1;
                    tokio::time::sleep(EXPECTED_INTERVAL).await;
                    found = self.objects.shared(group, resource, namespace, name).await?;
                }
                Ok(found.into_iter().collect())
            }
        }
    }

    async fn run(&self, phase: Option<Handler>, request: &mut Request<'_>) -> Result<(), Status> {
        let Some(phase) = phase else { return Ok(()) };
        let mut answers = Vec::new();
        for query in (self.plugin.needs)(request) {
            let objects = self.answer(&query).await?;
            answers.push((query, objects));
        }
        phase(request, &View::new(self.settings.clone(), answers))
    }
}

#[async_trait]
impl Admission for Pure {
    fn name(&self) -> &'static str {
        self.plugin.name
    }

    fn handles(&self, operation: Operation, group: &str, resource: &str, subresource: &str) -> bool {
        (self.plugin.handles)(operation, group, resource, subresource)
    }

    fn runs_in(&self, phase: AdmissionPhase) -> bool {
        match phase {
            AdmissionPhase::Mutating => self.plugin.admit.is_some(),
            AdmissionPhase::Validating => self.plugin.validate.is_some(),
        }
    }

    async fn admit(
        &self,
        request: &mut AdmissionRequest<'_>,
        _rollbacks: &mut Rollbacks,
    ) -> Result<(), Status> {
        self.run(self.plugin.admit, request).await
    }

    async fn validate(
        &self,
        request: &mut AdmissionRequest<'_>,
        _rollbacks: &mut Rollbacks,
    ) -> Result<(), Status> {
        self.run(self.plugin.validate, request).await
    }
}
