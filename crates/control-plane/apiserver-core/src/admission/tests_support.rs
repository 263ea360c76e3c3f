//! Shared fixtures for admission plugin tests.

use std::sync::Arc;

use isopod_api::Value;
use isopod_api::facts::Name;
use isopod_api::identity::UserInfo;
use isopod_api::status::Status;

use super::{Operation, Plugin, Query, Request, RequestDetails, Settings, Target, View};

/// Request details without options or equivalent resources.
#[derive(Debug)]
pub(crate) struct NoDetails;

impl RequestDetails for NoDetails {
    fn options(&self) -> Value {
        Value::Null
    }

    fn equivalents(&self) -> Vec<Target<'_>> {
        Vec::new()
    }
}

/// An admission request for tests.
pub(crate) struct Change<'a> {
    pub(crate) operation: Operation,
    pub(crate) user: UserInfo,
    pub(crate) group: &'a str,
    pub(crate) resource: &'a str,
    pub(crate) subresource: &'a str,
    pub(crate) namespace: &'a str,
    pub(crate) name: &'a str,
    pub(crate) object: Value,
    pub(crate) old: Value,
    pub(crate) stored: Vec<(&'static str, Vec<Value>)>,
    pub(crate) settings: Settings,
    pub(crate) warnings: Vec<String>,
    pub(crate) annotations: Vec<(Name, String)>,
}

impl<'a> Change<'a> {
    pub(crate) fn create(resource: &'a str, object: Value) -> Self {
        Self {
            operation: Operation::Create,
            user: UserInfo::authenticated("jane", &[]),
            group: "",
            resource,
            subresource: "",
            namespace: "ns",
            name: "",
            object,
            old: Value::Null,
            stored: Vec::new(),
            settings: Settings::default(),
            warnings: Vec::new(),
            annotations: Vec::new(),
        }
    }

    pub(crate) fn update(resource: &'a str, old: Value, object: Value) -> Self {
        Self { operation: Operation::Update, old, ..Self::create(resource, object) }
    }

    pub(crate) fn stored(mut self, resource: &'static str, objects: Vec<Value>) -> Self {
        self.stored.push((resource, objects));
        self
    }

    pub(crate) fn configured(mut self, plugin: &Plugin, document: &Value) -> Self {
        self.settings.configure(plugin.name, document).expect("a valid configuration");
        self
    }

    /// The request as plugins see it.
    pub(crate) fn request(&mut self) -> Request<'_> {
        let (group, resource) = (self.group, self.resource);
        Request {
            operation: self.operation,
            user: &self.user,
            group,
            resource,
            asked: Target { group, version: "v1", resource, kind: ("", "v1", "") },
            details: &NoDetails,
            subresource: self.subresource,
            namespace: self.namespace,
            name: self.name,
            object: &mut self.object,
            old: &self.old,
            warnings: &mut self.warnings,
            annotations: &mut self.annotations,
            dry_run: false,
            suffix: || "abcde".to_owned(),
        }
    }

    /// Runs both phases, and keeps the mutated object.
    pub(crate) fn run(&mut self, plugin: &Plugin) -> Result<(), Status> {
        if !(plugin.handles)(self.operation, self.group, self.resource, self.subresource) {
            return Ok(());
        }
        for phase in [plugin.admit, plugin.validate].into_iter().flatten() {
            let (stored, settings) = (self.stored.clone(), Arc::new(self.settings.clone()));
            let mut request = self.request();
            let answer = |query: Query| {
                let (resource, name) = match &query {
                    Query::Get { resource, name, .. } => (*resource, Some(name.clone())),
                    Query::List { resource, .. } => (*resource, None),
                };
                let found = stored.iter().find(|(of, _)| *of == resource);
                let all = found.map(|(_, objects)| objects.clone()).unwrap_or_default();
                let wanted = |object: &Value| {
                    name.as_ref().is_none_or(|name| object["metadata"]["name"] == *name.as_str())
                };
                (query, all.into_iter().filter(wanted).map(Arc::new).collect())
            };
            let view = View::new(settings, (plugin.needs)(&request).into_iter().map(answer));
            phase(&mut request, &view)?;
        }
        Ok(())
    }

    /// The denial message, or `ok`.
    pub(crate) fn verdict(&mut self, plugin: &Plugin) -> String {
        self.run(plugin).map_or_else(|status| status.message, |()| "ok".to_owned())
    }
}
