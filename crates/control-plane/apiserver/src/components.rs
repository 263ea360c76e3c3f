//! `componentstatuses`: checks the health of the scheduler, the controller manager and the stores on each request.
//!
//! Matches upstream's pkg/registry/core/componentstatus, but a store is one component however many overrides name it.

use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use http_body_util::{BodyExt as _, Limited};
use isopod_api::{Value, json};
use isopod_apiserver_core::verb::Verb;

use crate::cache::Prepared;
use crate::config::Controllers;
use crate::context::Ctx;
use crate::options::ListOptions;
use crate::registry::Resource;
use crate::registry::list::Page;
use crate::respond::{self, HandlerResult, ResponseObject};
use crate::server::ApiServer;
use crate::{handlers, health, tunnel};

/// The probe timeout; components run on the same machine.
const ANSWER_TIMEOUT: Duration = Duration::from_secs(5);
/// Maximum size of a reported response body.
const ANSWER_BYTES_MAX: usize = 4096;

/// In the order of upstream's tables, where the stores follow.
const CONTROLLERS: [&str; 2] = ["scheduler", "controller-manager"];

/// A failed request to the health endpoint of a component.
#[derive(Debug, thiserror::Error)]
enum ProbeError {
    #[error(transparent)]
    Backend(#[from] tunnel::BackendError),
    #[error("{}", if body.is_empty() { code.to_string() } else { body.clone() })]
    Unhealthy { code: http::StatusCode, body: String },
    #[error("request timed out")]
    Timeout,
}

/// Serves a get or list.
pub(crate) async fn serve(server: &ApiServer, ctx: &Ctx, resource: &Arc<Resource>) -> HandlerResult {
    let stores = server.registry().stores.all().iter().map(|feed| feed.name());
    let names: Vec<&str> = CONTROLLERS.into_iter().chain(stores).collect();
    if ctx.info.verb == Verb::Get {
        let Some(name) = names.iter().find(|name| **name == ctx.info.name) else {
            return Err(resource.not_found(&ctx.info.name));
        };
        return respond::object(ctx, resource, 200, ResponseObject::Value(component(server, name).await));
    }
    let filter = handlers::filter(ctx, resource, &ListOptions::parse(&ctx.query, false)?)?;
    let revision = resource.stored.feed.progress();
    let form = &resource.stored.form;
    let components = futures::future::join_all(names.iter().map(|name| component(server, name))).await;
    let entries = components
        .iter()
        .zip(names)
        .map(|(component, name)| Arc::new(Prepared::new(component, form).entry(name, revision)));
    let entries = entries.filter(|entry| filter.matches(entry, form)).collect();
    respond::list(ctx, resource, Page { entries, revision, continue_token: String::new(), remaining: None })
}

async fn component(server: &ApiServer, name: &str) -> Value {
    let probe = |address: SocketAddr| async move {
        let error = probe(address).await.err()?;
        Some(format!("Get \"https://{address}/healthz\": {error}"))
    };
    let store = server.registry().stores.all().iter().find(|feed| feed.name() == name);
    let failure = match (store, server.config.controllers) {
        (Some(feed), _) => health::store(feed).await.err().map(|error| error.to_string()),
        (None, Controllers::Here) => None,
        (None, Controllers::Apart { scheduler, .. }) if name == "scheduler" => probe(scheduler).await,
        (None, Controllers::Apart { controller_manager, .. }) => probe(controller_manager).await,
    };
    let (status, message) = failure.map_or_else(|| ("True", "ok".to_owned()), |message| ("False", message));
    json!({"apiVersion": "v1", "kind": "ComponentStatus", "metadata": {"name": name},
        "conditions": [{"type": "Healthy", "status": status, "message": message}]})
}

/// Requests a component's `/healthz`.
async fn probe(address: SocketAddr) -> Result<(), ProbeError> {
    let request = async {
        let answer = tunnel::get_unverified(address, "/healthz").await?;
        let code = answer.status();
        if code.is_success() {
            return Ok(());
        }
        let body = Limited::new(answer.into_body(), ANSWER_BYTES_MAX).collect().await;
        let text = body.map(|body| String::from_utf8_lossy(&body.to_bytes()).trim().to_owned());
        Err(ProbeError::Unhealthy { code, body: text.unwrap_or_default() })
    };
    tokio::time::timeout(ANSWER_TIMEOUT, request).await.unwrap_or(Err(ProbeError::Timeout))
}
