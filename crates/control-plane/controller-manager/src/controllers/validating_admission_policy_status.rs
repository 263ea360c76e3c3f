//! Type-checks the expressions of ValidatingAdmissionPolicies against the kinds they match.

use std::sync::Arc;

use futures::FutureExt;
use isopod_api::Value;
use isopod_api::facts::builtin;
use isopod_api::object::split_api_version;
use isopod_api::view::View;
use isopod_api::view::admissionregistration::ValidatingAdmissionPolicy;
use isopod_apiserver_core::admission::policy::described;
use isopod_apiserver_core::admission::policy::typecheck::{KINDS_MAX, MatchedKind, resources, warnings};
use isopod_cel::Type;
use isopod_client::{Change, Client};
use isopod_controller_manager_core::plan::ApiError;
use isopod_controller_manager_core::validating_admission_policy_status::{is_due, reconcile};

use crate::context::Context;
use crate::control_loop::{ControlLoop, Running};
use crate::executor::{Executor, SyncResult, Unobserved};
use crate::request;

pub(crate) fn register(context: &Context) -> Option<Running> {
    let policies = context.informers.get::<ValidatingAdmissionPolicy>();
    let account = "validatingadmissionpolicy-status-controller";
    let mut control = ControlLoop::new(context, "validatingadmissionpolicy-status", account);
    control.workers(1);
    control.on(&policies, |queue, change| {
        if !matches!(change, Change::Deleted(_)) && is_due(change.object()) {
            queue.add(change.key());
        }
    });
    let policies = policies.store();
    Some(control.run_async(move |key, executor| {
        let policy = policies.get(&key);
        async move {
            match policy {
                Some(policy) if is_due(&policy) => check(&policy, &executor).await,
                _ => SyncResult::default(),
            }
        }
        .boxed()
    }))
}

async fn check(policy: &ValidatingAdmissionPolicy, executor: &Executor) -> SyncResult {
    match find(policy, executor.client()).await {
        Ok(found) => executor.run(reconcile(policy, found), &Unobserved).await,
        Err(error) => SyncResult::failed(error),
    }
}

async fn find(
    policy: &ValidatingAdmissionPolicy,
    client: &Client,
) -> Result<Vec<(String, String)>, ApiError> {
    let (mut documents, mut kinds) = (Documents { client, known: Vec::new() }, Vec::new());
    for (group, version, plural) in resources(policy.json()) {
        if kinds.len() == KINDS_MAX {
            break;
        }
        match builtin().resource(&group, &version, &plural) {
            Some(facts) => {
                let (kind, of) = (facts.kind.to_string(), Type::of_schema(&facts.schema));
                kinds.push(MatchedKind { group, version, kind, of });
            }
            None => {
                let document = documents.get(&group, &version).await?;
                kinds.extend(document.and_then(|it| described::of_resource(&it, &group, &version, &plural)));
            }
        }
    }
    let param_kind = policy.spec().param_kind();
    let (group, version) = split_api_version(param_kind.api_version());
    let params = match (param_kind.kind(), builtin().kind(group, version, param_kind.kind())) {
        ("", _) => None,
        (_, Some(facts)) => Some(Type::of_schema(&facts.schema)),
        (kind, None) => {
            let document = documents.get(group, version).await?;
            document.and_then(|document| described::of_kind(&document, group, version, kind))
        }
    };
    Ok(warnings(policy.json(), &kinds, params.as_ref()))
}

/// The OpenAPI documents of custom resources.
struct Documents<'c> {
    client: &'c Client,
    known: Vec<(String, String, Option<Arc<Value>>)>,
}

impl Documents<'_> {
    /// The document of a group version; `None` if there is none, or if the policy has reached its limit of documents.
    async fn get(&mut self, group: &str, version: &str) -> Result<Option<Arc<Value>>, ApiError> {
        if let Some(known) = self.known.iter().find(|known| (&*known.0, &*known.1) == (group, version)) {
            return Ok(known.2.clone());
        }
        if group.is_empty() || self.known.len() > KINDS_MAX {
            return Ok(None);
        }
        let document = match request::described(self.client, group, version).await {
            Ok(document) => Some(Arc::new(document)),
            Err(error) if error.is_not_found() => None,
            Err(error) => return Err(error),
        };
        self.known.push((group.to_owned(), version.to_owned(), document.clone()));
        Ok(document)
    }
}
