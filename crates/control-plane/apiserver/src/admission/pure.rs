//! Runs the admission plugins of the core crate, fetching the objects that they need from the watch cache.

use std::sync::Arc;

use async_trait::async_trait;
use isopod_api::Value;
use isopod_api::status::Status;
use isopod_apiserver_core::admission::{Handler, Operation, Plugin, Query, Request, View};

use crate::layers::{Admission, AdmissionRequest, Objects, Rollbacks};

/// A pure plugin with the objects it looks at.
pub(super) struct Pure {
    plugin: &'static Plugin,
    objects: Arc<dyn Objects>,
}

impl Pure {
    pub(super) fn new(plugin: &'static Plugin, objects: Arc<dyn Objects>) -> Self {
        Self { plugin, objects }
    }

    async fn answer(&self, query: &Query) -> Result<Vec<Arc<Value>>, Status> {
        match query {
            Query::List { group, resource, namespace } => {
                self.objects.shared_list(group, resource, namespace).await
            }
            Query::Get { group, resource, namespace, name } => {
                let cached = self.objects.shared(group, resource, namespace, name).await?;
                let found = match cached {
                    // It may be too new to be in the cache.
                    None => self.objects.get_latest(group, resource, namespace, name).await?.map(Arc::new),
                    found => found,
                };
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
        phase(request, &View::new(answers))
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
