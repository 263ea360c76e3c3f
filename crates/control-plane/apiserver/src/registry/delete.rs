//! Delete and deletecollection: preconditions, grace periods, finalizers and propagation.
//!
//! An object is removed immediately unless it has a grace period (pods on a node) or finalizers. In that case it gets a
//! `deletionTimestamp` and is removed when neither remains. As in upstream, a pod is marked even if its grace period is
//! zero, so that watchers can tell a forced deletion.
//!
//! In a deletecollection, admission sees each object's name. Upstream passes an empty one, which bypasses a policy that
//! protects an object by `resourceNames` or `request.name`.

use futures::{StreamExt as _, TryStreamExt as _};
use isopod_api::release::changes::requests::CRD_PRECONDITION_IN_LOWER_CASE;
use isopod_api::status::Status;
use isopod_api::view::View;
use isopod_api::view::core::{Namespace, NamespacePhase, NamespaceStatus};
use isopod_api::view::meta::ObjectMeta;
use isopod_api::{Value, json};
use isopod_apiserver_core::admission::AdmissionPhase;
use isopod_apiserver_core::kinds::meta::{FINALIZER_FOREGROUND, FINALIZER_ORPHAN};

use super::contention::Retries;
use super::delete_options::DeleteOptions;
use super::list::Page;
use super::storage::{CurrentObject, Outcome, ResponseFormat, get_kv, set_revision};
use super::update::is_finished;
use super::write::Write;
use crate::cache::Filter;
use crate::context::timestamp;
use crate::layers::{Operation, Rollbacks};
use crate::limits;
use crate::options::ListOptions;

/// The warning for deleting a Job without a propagation policy. The text is upstream's, since client tests compare it.
const ORPHANED_PODS_WARNING: &str = "child pods are preserved by default when jobs are deleted; set propagationPolicy=Background \
    to remove them or set propagationPolicy=Orphan to suppress this warning";

/// How a delete ended.
#[derive(Debug)]
pub enum Deleted {
    /// The object is gone; its last state.
    Gone(Value),
    /// The object is marked and waits for its grace period or finalizers.
    Marked(Value),
}

impl Write<'_> {
    /// Deletes the object named by the path.
    pub async fn delete(&self, options: &DeleteOptions) -> Result<Deleted, Status> {
        let stored = &self.resource.stored;
        if options.propagation.is_none() && (stored.group(), stored.kind()) == ("batch", "Job") {
            self.ctx.warn(ORPHANED_PODS_WARNING);
        }
        if options.ignore_read_error
            && let Some(deleted) = self.delete_undecodable(options).await?
        {
            return Ok(deleted);
        }
        let mut current = stored.current(self.namespace, self.name).await?;
        let mut retries = Retries::default();
        loop {
            let Some(found) = current else { return Err(self.resource.not_found(self.name)) };
            let mut rollbacks = Rollbacks::default();
            let step = self.delete_steps(&found, options, &mut rollbacks).await;
            if !matches!(step, Ok(Step::Done(_))) || options.dry_run {
                rollbacks.undo().await;
            }
            match step? {
                Step::Done(deleted) => return Ok(deleted),
                Step::Again(found) => current = retries.after_conflict(self, found).await?,
            }
        }
    }

    /// Removes the object if it cannot be decoded, without admission or finalizers, which would need its content.
    /// Returns `None` if it is absent or can be decoded. An unavailable KMS plugin or conversion webhook does not count.
    async fn delete_undecodable(&self, options: &DeleteOptions) -> Result<Option<Deleted>, Status> {
        let stored = &self.resource.stored;
        let key = stored.store_key(self.namespace, self.name);
        let Some(kv) = get_kv(stored.store(), key.clone()).await? else { return Ok(None) };
        stored.cache.spec.unlock(&kv.value).await?;
        if (stored.cache.spec.decode)(&key, &kv.value).is_ok() {
            return Ok(None);
        }
        self.authorize("unsafe-delete-ignore-read-errors".into()).await?;
        let conflict = |why| Err(Status::conflict(stored.group(), &stored.plural, self.name, why));
        if options.uid.is_some() || options.resource_version.is_some() {
            return conflict("preconditions cannot be checked on an object that cannot be decoded");
        }
        if !options.dry_run {
            if let Outcome::Conflict(_) = stored.remove(self.namespace, self.name, kv.mod_revision).await? {
                return conflict("the object has been modified");
            }
            tracing::warn!(key, "deleted an object that could not be decoded");
        }
        let metadata = json!({"name": self.name, "namespace": self.namespace});
        let object =
            json!({"apiVersion": stored.form.api_version(), "kind": stored.kind(), "metadata": metadata});
        Ok(Some(Deleted::Gone(object)))
    }

    async fn delete_steps(
        &self,
        current: &CurrentObject,
        options: &DeleteOptions,
        rollbacks: &mut Rollbacks,
    ) -> Result<Step, Status> {
        let stored = &self.resource.stored;
        self.check_preconditions(&current.object, options)?;
        if self.is_under_way(&current.object, options) {
            return Ok(Step::Done(Deleted::Marked(current.object.clone())));
        }
        let mut nothing = Value::Null;
        let judged = Write { deletion: Some(options), ..*self };
        judged
            .admit(Operation::Delete, AdmissionPhase::Mutating, &mut nothing, &current.object, rollbacks)
            .await?;
        judged
            .admit(Operation::Delete, AdmissionPhase::Validating, &mut nothing, &current.object, rollbacks)
            .await?;
        let (name, mut object) = (current.object.metadata().name().to_owned(), current.object.clone());
        if !object.metadata().deletion_timestamp().is_set() {
            let rules = self.ctx.rules(&self.resource.facts.group, self.subresource);
            (stored.form.strategy.prepare_for_delete)(&mut object, &rules);
        }
        let waits = self.mark(&mut object, options);
        if waits {
            if options.dry_run || object == current.object {
                return Ok(Step::Done(Deleted::Marked(object)));
            }
            return Ok(match stored.put(object, current.revision, 0, ResponseFormat::Value).await? {
                Outcome::Done(marked) => Step::Done(Deleted::Marked(marked.into_value())),
                Outcome::Conflict(now) => Step::Again(now),
            });
        }
        if options.dry_run {
            return Ok(Step::Done(Deleted::Gone(object)));
        }
        let mut expected = current.revision;
        if object.metadata().deletion_grace_period_seconds()
            != current.object.metadata().deletion_grace_period_seconds()
        {
            match stored.put(object.clone(), expected, 0, ResponseFormat::Value).await {
                Ok(Outcome::Done(marked)) => expected = revision_of(&marked.into_value()),
                Ok(Outcome::Conflict(now)) => return Ok(Step::Again(now)),
                // A store that is full still takes deletes.
                Err(status) => tracing::debug!(%status, name, "failed to mark an object before deleting it"),
            }
        }
        let is_same = |now: &CurrentObject| now.object.metadata().uid() == current.object.metadata().uid();
        Ok(match stored.remove(self.namespace, &name, expected).await? {
            Outcome::Done(revision) => {
                set_revision(&mut object, revision);
                self.writer.after_delete(stored, &object).await;
                Step::Done(Deleted::Gone(object))
            }
            // Any other write to the marked object has removed it.
            Outcome::Conflict(now) if expected != current.revision && !now.as_ref().is_some_and(is_same) => {
                set_revision(&mut object, expected);
                Step::Done(Deleted::Gone(object))
            }
            Outcome::Conflict(now) => Step::Again(now),
        })
    }

    /// Whether an object's deletion has begun and the request cannot hasten it. Such a request changes nothing and
    /// skips admission: it must not remove a finished pod before the kubelet has released its volumes.
    fn is_under_way(&self, object: &Value, options: &DeleteOptions) -> bool {
        let (form, meta) = (&self.resource.stored.form, object.metadata());
        if !meta.deletion_timestamp().is_set() {
            return false;
        }
        if form.is_namespace() {
            return !Namespace::of(object).spec().finalizers().is_empty();
        }
        let period = meta.deletion_grace_period_seconds().unwrap_or(0);
        form.strategy.graceful_seconds.is_some()
            && period > 0
            && requested_grace(options).is_none_or(|asked| asked >= period)
    }

    pub(crate) fn check_preconditions(&self, object: &Value, options: &DeleteOptions) -> Result<(), Status> {
        let stored = &self.resource.stored;
        for (key, field, asked, cause) in [
            (ObjectMeta::UID, "UID", &options.uid, "deleted and then recreated"),
            (ObjectMeta::RESOURCE_VERSION, "ResourceVersion", &options.resource_version, "modified"),
        ] {
            let actual = object.metadata().field(key).text();
            let Some(asked) = asked.as_deref().filter(|asked| *asked != actual) else { continue };
            let is_definition =
                (stored.group(), stored.kind()) == ("apiextensions.k8s.io", "CustomResourceDefinition");
            if stored.form.is_namespace() || is_definition {
                let is_lower = is_definition && CRD_PRECONDITION_IN_LOWER_CASE.is_on();
                let what = if is_lower { "precondition" } else { "Precondition" };
                let why = format!(
                    "{what} failed: {field} in precondition: {asked}, {field} in object meta: {actual}"
                );
                return Err(Status::conflict(stored.group(), &stored.plural, self.name, &why));
            }
            let why = format!(
                "the {field} in the precondition ({asked}) does not match the {field} in record ({actual}). \
                 The object might have been {cause}"
            );
            return Err(Status::conflict(stored.group(), stored.kind(), self.name, &why));
        }
        Ok(())
    }

    /// Marks an object for deletion if finalizers or a grace period delay it, and returns whether they do.
    fn mark(&self, object: &mut Value, options: &DeleteOptions) -> bool {
        let stored = &self.resource.stored;
        let strategy = stored.form.strategy;
        let grace = strategy.graceful_seconds.and_then(|f| f(object, options.grace_seconds));
        let meta = object.metadata_mut();
        // The garbage collector ignores Events, so it would never remove its finalizers from one.
        if stored.form.definition().is_some() || stored.kind() != "Event" {
            set_propagation(meta, options.propagation.as_deref(), strategy.orphan_by_default);
        }
        if meta.deletion_timestamp().is_set() {
            // A later request may only shorten the grace period, which still counts from the first.
            let before = meta.deletion_grace_period_seconds().unwrap_or(0);
            if let Some(asked) = requested_grace(options).filter(|asked| *asked < before) {
                shorten_grace(meta, self.ctx.now, before, asked);
            }
        } else if stored.form.is_namespace() {
            meta.set(ObjectMeta::DELETION_TIMESTAMP, timestamp(self.ctx.now));
        } else if !meta.finalizers().is_empty() || grace.is_some() {
            set_deletion(meta, self.ctx.now, grace.unwrap_or(0));
            if meta.generation() > 0 {
                meta.set(ObjectMeta::GENERATION, meta.generation() + 1);
            }
        } else {
            return false;
        }
        if stored.form.is_namespace() {
            Namespace::of_mut(object).status_mut().set(NamespaceStatus::PHASE, NamespacePhase::Terminating);
        }
        !is_finished(object, &stored.form)
    }

    /// Deletes the objects that a list with these options gives, and gives that list: one page if there is a limit.
    pub async fn delete_collection(
        &self,
        filter: &Filter,
        listing: &ListOptions,
        options: &DeleteOptions,
    ) -> Result<Page, Status> {
        let page = self.writer.registry.list(self.resource, filter, listing).await?;
        let names: Vec<(String, String)> =
            page.entries.iter().map(|e| (e.name().0.to_owned(), e.name().1.to_owned())).collect();
        // Several at once, so that the store commits them together.
        let deletes = futures::stream::iter(names).map(|(namespace, name)| async move {
            let one = Write { namespace: &namespace, name: &name, ..*self };
            match one.delete(options).await {
                Err(status) if status.code != 404 => Err(status),
                _ => Ok(()),
            }
        });
        deletes.buffer_unordered(limits::DELETE_COLLECTION_PARALLEL).try_collect::<()>().await?;
        Ok(page)
    }
}

enum Step {
    Done(Deleted),
    Again(Option<CurrentObject>),
}

fn revision_of(object: &Value) -> i64 {
    object.metadata().resource_version().parse().unwrap_or(0)
}

/// A negative grace period means the shortest one that is not a forced deletion.
fn requested_grace(options: &DeleteOptions) -> Option<i64> {
    options.grace_seconds.map(|seconds| if seconds < 0 { 1 } else { seconds })
}

fn set_deletion(meta: &mut ObjectMeta, now: jiff::Timestamp, grace: i64) {
    let at = now.checked_add(jiff::SignedDuration::from_secs(grace)).unwrap_or(now);
    meta.set(ObjectMeta::DELETION_TIMESTAMP, timestamp(at));
    meta.set(ObjectMeta::DELETION_GRACE_PERIOD_SECONDS, grace);
}

fn shorten_grace(meta: &mut ObjectMeta, now: jiff::Timestamp, before: i64, grace: i64) {
    let end = meta.deletion_timestamp().get();
    let end = end.and_then(|end| end.checked_sub(jiff::SignedDuration::from_secs(before - grace)).ok());
    // A period that is over already stays above zero, which would mean a forced deletion.
    let (end, grace) = end.filter(|end| *end >= now).map_or((now, grace.min(1)), |end| (end, grace));
    meta.set(ObjectMeta::DELETION_TIMESTAMP, timestamp(end));
    meta.set(ObjectMeta::DELETION_GRACE_PERIOD_SECONDS, grace);
}

/// Sets the garbage collector's finalizers as the policy asks.
fn set_propagation(meta: &mut ObjectMeta, policy: Option<&str>, orphan_by_default: bool) {
    let mut finalizers = meta.finalizers().to_strings();
    let has = |name: &str| meta.finalizers().contains(name);
    let (orphan, foreground) = match policy {
        Some("Orphan") => (true, false),
        Some("Foreground") => (false, true),
        Some(_) => (false, false),
        None => {
            let orphan = has(FINALIZER_ORPHAN);
            let foreground = has(FINALIZER_FOREGROUND);
            (orphan || (orphan_by_default && !foreground), foreground)
        }
    };
    for (name, wanted) in [(FINALIZER_ORPHAN, orphan), (FINALIZER_FOREGROUND, foreground)] {
        match (wanted, has(name)) {
            (true, false) => finalizers.push(name.into()),
            (false, true) => finalizers.retain(|f| f != name),
            _ => {}
        }
    }
    meta.set(ObjectMeta::FINALIZERS, (!finalizers.is_empty()).then_some(finalizers));
}
