//! Routes an authorized request to its handler.
//!
//! Handler futures are boxed at dispatch; otherwise every request would carry and copy the size of the largest one.
//!
//! Unlike upstream, reviews such as a TokenReview get no `managedFields`, since they are never stored.

mod write;

use std::borrow::Cow;
use std::sync::Arc;

use isopod_api::status::Status;
use isopod_apiserver_core::verb::Verb;

use crate::authn::token_request::issued_credential_id;
use crate::body::RequestBody;
use crate::cache::Filter;
use crate::context::Ctx;
use crate::layers::{Operation, VirtualRequest};
use crate::options::{ListOptions, WriteOptions};
use crate::registry::decode::read_kind;
use crate::registry::list::{self, Page};
use crate::registry::write::{Manager, Part};
use crate::registry::{Form, Resource};
use crate::respond::{self, HandlerResult, ResponseObject};
use crate::server::ApiServer;
use crate::{components, definitions, nonresource, subresources, usage};

impl ApiServer {
    /// Proxies an authorized request.
    pub(crate) async fn dispatch(self: Arc<Self>, ctx: Arc<Ctx>, body: RequestBody) -> HandlerResult {
        if !ctx.info.is_resource {
            return Box::pin(nonresource::serve(&self, &ctx, body)).await;
        }
        let info = &ctx.info;
        let resource = match self.registry.resource(&info.group, &info.version, &info.resource) {
            Some(resource) => resource,
            None => {
                self.check_paths_installed()?;
                definitions::awaited(&self.registry, info).await.ok_or_else(Status::no_such_resource)?
            }
        };
        check_scope(&ctx, &resource)?;
        if let Some(warning) = resource.form.deprecation() {
            ctx.deprecated(warning, None);
        } else if let Some(deprecation) = resource.facts.deprecation {
            ctx.deprecated(
                deprecation.warning(&resource.api_version(), &resource.form.kind),
                deprecation.removed,
            );
        }
        self.version_change.observe(&ctx, &resource.facts);
        if info.subresource.is_empty() {
            self.resource(&ctx, &resource, body).await
        } else {
            Box::pin(subresources::serve(&self, &ctx, &resource, body)).await
        }
    }

    async fn resource(
        self: &Arc<Self>,
        ctx: &Arc<Ctx>,
        resource: &Arc<Resource>,
        body: RequestBody,
    ) -> HandlerResult {
        let verb = &ctx.info.verb;
        let named = ctx.info.named_by_path;
        let fits = match verb {
            Verb::Update | Verb::Patch => named,
            Verb::Create => !named || resource.form.definition().is_some(),
            _ => true,
        };
        if !fits {
            return Err(Status::method_not_allowed());
        }
        // A terminating CRD refuses a create later, when the object's name is known.
        let creates_custom = *verb == Verb::Create && resource.form.definition().is_some();
        if !resource.has_verb(verb) && !creates_custom {
            return Err(Status::method_not_allowed());
        }
        if let Some(handler) = self.layers.virtual_resource(&resource.facts.group, &resource.facts.plural, "")
        {
            return Box::pin(self.create_virtual(ctx, resource, &**handler, None, body)).await;
        }
        if facts_name(resource) == ("", "componentstatuses") {
            return Box::pin(components::serve(self, ctx, resource)).await;
        }
        if resource.facts.group == usage::GROUP {
            return Box::pin(usage::serve(self, ctx, resource)).await;
        }
        if facts_name(resource) == ("", "bindings") {
            return Box::pin(subresources::create_binding(self, ctx, resource, body)).await;
        }
        match verb {
            Verb::Get => self.get(ctx, resource).await,
            Verb::List => Box::pin(self.serve_list(ctx, resource)).await,
            Verb::Watch => Box::pin(self.serve_watch(ctx, resource)).await,
            Verb::Create => Box::pin(self.serve_create(ctx, resource, body)).await,
            Verb::Update => Box::pin(self.serve_update(ctx, resource, Part::Object, None, body)).await,
            Verb::Patch => Box::pin(self.serve_patch(ctx, resource, Part::Object, None, body)).await,
            Verb::Delete => Box::pin(self.serve_delete(ctx, resource, body)).await,
            Verb::DeleteCollection => Box::pin(self.serve_delete_collection(ctx, resource, body)).await,
            _ => Err(Status::method_not_allowed()),
        }
    }

    /// Serves a POST to a resource that is not stored. `sub` is the subresource posted to.
    pub(crate) async fn create_virtual(
        &self,
        ctx: &Arc<Ctx>,
        resource: &Arc<Resource>,
        handler: &dyn crate::layers::VirtualResource,
        sub: Option<&isopod_api::facts::SubresourceFacts>,
        body: RequestBody,
    ) -> HandlerResult {
        let options = WriteOptions::parse(&ctx.query, "CreateOptions", false)?;
        let facts = &resource.facts;
        let gvk = sub.map_or(resource.form.gvk(), |s| (&s.group, &s.version, &s.kind));
        let known = isopod_api::facts::builtin().kind(gvk.0, gvk.1, gvk.2);
        let schema = known.map_or(&facts.schema, |k| &k.schema);
        let mut object = read_kind(ctx, body, schema, gvk, options.field_validation).await?;
        isopod_api::defaults::apply(gvk.0, gvk.1, gvk.2, &mut object);
        let manager = Manager::of(ctx, &options);
        self.write(ctx, resource, &options, &manager).admit_passing(Operation::Create, &mut object).await?;
        let request = VirtualRequest {
            user: &ctx.user,
            version: &facts.version,
            namespace: &ctx.info.namespace,
            name: &ctx.info.name,
            dry_run: options.dry_run,
            now: ctx.now,
            warning: Default::default(),
        };
        let accept = respond::accept_without_tables(ctx)?;
        let answer = handler.create(&request, object).await?;
        request.warning.get().into_iter().for_each(|warning| ctx.warn(warning));
        if let (Some(record), Some(id)) = (&ctx.audit, issued_credential_id(&answer)) {
            record.annotate("authentication.kubernetes.io/issued-credential-id", id);
        }
        ctx.audit_response(&answer);
        Ok(respond::value_response(201, &answer, &accept, resource))
    }

    async fn get(&self, ctx: &Arc<Ctx>, resource: &Arc<Resource>) -> HandlerResult {
        if ctx.query.flag("export") {
            return Err(Status::bad_request(
                "the export parameter, deprecated since v1.14, is no longer supported",
            ));
        }
        let entry = self
            .registry
            .entry(resource, &ctx.info.namespace, &ctx.info.name, ctx.query.get("resourceVersion"))
            .await;
        let entry = self.aggregator.installer.answer(ctx, entry)?;
        respond::object(ctx, resource, 200, ResponseObject::Entry(entry))
    }

    async fn serve_list(&self, ctx: &Arc<Ctx>, resource: &Arc<Resource>) -> HandlerResult {
        let options = ListOptions::parse(&ctx.query, false)?;
        let filter = filter(ctx, resource, &options)?;
        page(ctx, resource, &options, self.registry.list(resource, &filter, &options).await)
    }

    async fn serve_watch(self: &Arc<Self>, ctx: &Arc<Ctx>, resource: &Arc<Resource>) -> HandlerResult {
        let options = ListOptions::parse(&ctx.query, true)?;
        let filter = filter(ctx, resource, &options)?;
        let (timeout_min, shutdown) =
            (self.config.watch_timeout_min, self.termination.end_of_watch(&ctx.parts));
        self.registry.watch(Arc::clone(ctx), resource, filter, options, timeout_min, shutdown).await
    }
}

/// Responds with a page of a list, or with a fresh continue token if the client's has expired.
fn page(ctx: &Ctx, resource: &Resource, options: &ListOptions, page: Result<Page, Status>) -> HandlerResult {
    match page {
        Ok(page) => respond::list(ctx, resource, page),
        Err(failure) => match list::token_of_now(&options.continue_token) {
            Some(token) if failure.code == 410 => Ok(respond::expired_page(&ctx.parts.headers, &token)),
            _ => Err(failure),
        },
    }
}

fn facts_name(resource: &Resource) -> (&str, &str) {
    (&resource.facts.group, &resource.facts.plural)
}

/// The selection of a list or watch; unknown field labels are refused.
pub(crate) fn filter(ctx: &Ctx, resource: &Resource, options: &ListOptions) -> Result<Filter, Status> {
    let mut fields = options.fields.clone();
    for (label, _, _) in &mut fields.requirements {
        let known = resource.form.selectable_label(&resource.facts.group, label).map(Cow::into_owned);
        let has_no_namespace = !resource.facts.namespaced && resource.form.definition().is_some();
        let known = known.filter(|label| !(has_no_namespace && label == "metadata.namespace"));
        *label = known.ok_or_else(|| unknown_field_label(&resource.form, label))?;
    }
    // The request was authorized for this name, so it must select no other object.
    if !ctx.info.name.is_empty() {
        if fields.is_everything() {
            fields.requirements.push(("metadata.name".to_owned(), ctx.info.name.clone(), true));
        } else if fields.exact("metadata.name") != Some(ctx.info.name.as_str()) {
            return Err(Status::bad_request("fieldSelector metadata.name doesn't match requested name"));
        }
    }
    // The path of a Namespace names it as the namespace too.
    let namespace = if resource.facts.namespaced { ctx.info.namespace.clone() } else { String::new() };
    Ok(Filter { namespace, labels: options.labels.clone(), fields })
}

fn unknown_field_label(form: &Form, label: &str) -> Status {
    Status::bad_request(if form.definition().is_none() && form.strategy.selectable.is_empty() {
        format!(r#"{label:?} is not a known field selector: only "metadata.name", "metadata.namespace""#)
    } else {
        format!("field label not supported: {label}")
    })
}

/// Rejects paths whose scope does not match the resource, and invalid names before they become store keys.
fn check_scope(ctx: &Ctx, resource: &Resource) -> Result<(), Status> {
    let info = &ctx.info;
    let namespaced = resource.facts.namespaced;
    // A Namespace is authorized as if it were inside itself. Below another namespace, as in
    // `/namespaces/a/namespaces/b`, a RoleBinding in `a` would grant access to it.
    let is_namespace = resource.facts.group.is_empty() && resource.facts.plural == "namespaces";
    let own = is_namespace && info.named_by_path && info.name == info.namespace;
    if !namespaced && !info.namespace.is_empty() && !own {
        return Err(Status::no_such_resource());
    }
    let reads_collection = matches!(info.verb, Verb::List | Verb::Watch);
    if namespaced && info.namespace.is_empty() && !reads_collection {
        return Err(if info.named_by_path {
            Status::no_such_resource()
        } else {
            Status::method_not_allowed()
        });
    }
    if !info.rest.is_empty() && info.subresource != "proxy" {
        return Err(Status::no_such_resource());
    }
    if !info.namespace.is_empty() && !isopod_api::names::is_dns1123_label(&info.namespace).is_empty() {
        // No namespace can have this name, so it is empty. The name still must not reach into the keys of another.
        let selects = reads_collection || info.verb == Verb::DeleteCollection;
        if info.verb == Verb::Create && !info.named_by_path {
            return Err(Status::not_found("", "namespaces", &info.namespace));
        } else if !selects || !isopod_api::names::is_path_segment_name(&info.namespace).is_empty() {
            return Err(resource.not_found(&info.name));
        }
    }
    if info.named_by_path && !isopod_api::names::is_path_segment_name(&info.name).is_empty() {
        return Err(resource.not_found(&info.name));
    }
    Ok(())
}
