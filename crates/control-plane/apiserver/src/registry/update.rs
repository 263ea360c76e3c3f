//! Update of one object, by whatever changed it: PUT, PATCH, or a subresource.
//!
//! The steps are those of a [create](super::create), and all of them run again after a
//! [conflict](super::contention).
//!
//! As in upstream, an update starts from the cached object, and the transaction's comparison finds a stale one. An
//! update that fails or changes nothing reaches no transaction, so it reads the store to confirm that result.
//!
//! Unlike upstream, an update that changes no field is not written even if the stored bytes are formatted differently,
//! such as in another key order. Objects that another API server stored thus keep their resourceVersion.

use isopod_api::Value;
use isopod_api::field::{Error, Path};
use isopod_api::status::Status;
use isopod_api::view::View;
use isopod_api::view::core::Namespace;
use isopod_api::view::meta::ObjectMeta;
use isopod_apiserver_core::admission::AdmissionPhase;
use isopod_apiserver_core::managedfields::keep_times;
use isopod_apiserver_core::verb::Verb;

use super::Form;
use super::contention::Retries;
use super::create::Created;
use super::storage::{CurrentObject, Outcome, WrittenObject, set_revision};
use super::write::{AFTER_MUTATION, Part, Write};
use crate::authz::attributes::{attributes, forbidden};
use crate::layers::{Attributes, Decision, Operation, Rollbacks};
use crate::subresources::projection::confine;

/// An updated object, and whether the update created it.
#[derive(Debug)]
pub struct Updated {
    /// The object.
    pub now: WrittenObject,
    /// Whether it did not exist before.
    pub created: bool,
}

/// Computes the new object from the current one. Called again after a conflict.
pub type Change<'c> = &'c mut (dyn FnMut(&Value) -> Result<Value, Status> + Send);

impl Write<'_> {
    /// Updates the object named by the path. `absent` gives the object to create if there is none.
    pub async fn update(
        &self,
        part: Part,
        change: Change<'_>,
        mut absent: Option<&mut (dyn FnMut() -> Result<Value, Status> + Send)>,
    ) -> Result<Updated, Status> {
        let stored = &self.resource.stored;
        let mut current = (!self.options.dry_run).then(|| stored.cached(self.namespace, self.name)).flatten();
        if current.is_none() {
            current = stored.current(self.namespace, self.name).await?;
        }
        let mut retries = Retries::default();
        loop {
            let created = current.is_none();
            let step = match (current, &mut absent) {
                (Some(found), _) => {
                    let mut rollbacks = Rollbacks::default();
                    let step = self.update_steps(part, found, change, &mut rollbacks).await;
                    if !matches!(step, Ok(Step::Done(_))) || self.options.dry_run {
                        rollbacks.undo().await;
                    }
                    step?
                }
                (None, Some(absent)) => {
                    let object = absent()?;
                    self.authorize(Verb::Create).await?;
                    match self.try_create(object).await? {
                        Created::Done(now) => Step::Done(now),
                        Created::Exists { name, .. } if name != self.name => {
                            return Err(Status::already_exists(stored.group(), &stored.plural, &name));
                        }
                        Created::Exists { current, .. } => Step::Again(current),
                    }
                }
                (None, None) => return Err(self.resource.not_found(self.name)),
            };
            match step {
                Step::Done(now) => return Ok(Updated { now, created }),
                Step::Again(found) => current = retries.after_conflict(self, found).await?,
            }
        }
    }

    /// Requires a verb in addition to the request's own, such as `create` for an update that creates its object.
    pub(super) async fn authorize(&self, verb: Verb) -> Result<(), Status> {
        let Some(layers) = self.authorization else { return Ok(()) };
        let attributes = Attributes { verb, ..attributes(self.ctx) };
        match layers.authorize(&self.ctx.user, &attributes).await {
            Decision::Allow(_) => Ok(()),
            Decision::Deny(reason) | Decision::NoOpinion(reason) | Decision::Failed { reason, .. } => {
                Err(forbidden(&self.ctx.user, &attributes, &reason))
            }
        }
    }

    /// The object as the client changes it, with its `managedFields`.
    async fn changed(&self, old: &Value, change: Change<'_>) -> Result<Value, Status> {
        let form = &self.resource.form;
        // Upstream checks a patch only after admission.
        let when = if matches!(self.ctx.info.verb, Verb::Patch) { AFTER_MUTATION } else { "" };
        loop {
            let new = change(old).map(|mut new| {
                self.dedup_owners(&mut new, when);
                self.record_fields(&mut new, Some(old));
                new
            });
            if !form.asks_webhook() {
                return new;
            }
            match Box::pin(self.ctx.conversions.obtain(form)).await {
                Ok(true) => {}
                // The outcome of an apply depends on the conversions. For other writes only the bookkeeping does.
                Err(status) if self.manager.recorded => return Err(status),
                Ok(false) | Err(_) => return new,
            }
        }
    }

    /// The object that would replace the current one, after admission and validation.
    async fn replacement(
        &self,
        part: Part,
        current: &CurrentObject,
        change: Change<'_>,
        rollbacks: &mut Rollbacks,
    ) -> Result<Value, Status> {
        let stored = &self.resource.stored;
        let old = &current.object;
        let mut new = self.changed(old, change).await?;
        self.check_name(&mut new)?;
        self.check_revision(&mut new, current.revision)?;
        self.admit(Operation::Update, AdmissionPhase::Mutating, &mut new, old, rollbacks).await?;
        self.check_name(&mut new)?;
        self.check_revision(&mut new, current.revision)?;
        confine(self, &mut new, old)?;
        self.dedup_owners(&mut new, AFTER_MUTATION);
        if stored.form.definition().is_none() {
            // The old object has no empty lists or maps, and one in the new object must not count as a change.
            isopod_api::codec::settle(&mut new, &stored.form.schema);
        }
        self.prepare_update(&mut new, old, part)?;
        self.allocate(&mut new, Some(old), rollbacks).await?;
        stored.form.settle(&mut new);
        keep_times(&mut new, old);
        self.validate_for_store(Operation::Update, &mut new, old, rollbacks).await?;
        Ok(new)
    }

    async fn update_steps(
        &self,
        part: Part,
        mut current: CurrentObject,
        change: Change<'_>,
        rollbacks: &mut Rollbacks,
    ) -> Result<Step, Status> {
        let stored = &self.resource.stored;
        let new = self.replacement(part, &current, change, rollbacks).await;
        let is_unchanged = new.as_ref().is_ok_and(|new| *new == current.object);
        if current.bytes.is_none() && (is_unchanged || new.is_err()) {
            match stored.confirm(self.namespace, self.name, current.revision).await? {
                Outcome::Done(bytes) => current.bytes = Some(bytes),
                Outcome::Conflict(now) => return Ok(Step::Again(now)),
            }
        }
        let mut new = new?;
        // Boxed, or its calls to webhooks and plugins would inflate the future of every update.
        if self.options.dry_run || (is_unchanged && Box::pin(stored.is_up_to_date(&current)).await?) {
            return Ok(Step::Done(WrittenObject::Value(new)));
        }
        if is_finished(&new, &stored.form) {
            return match stored.remove(self.namespace, new.metadata().name(), current.revision).await? {
                Outcome::Done(revision) => {
                    set_revision(&mut new, revision);
                    self.writer.after_delete(stored, &new).await;
                    Ok(Step::Done(WrittenObject::Value(new)))
                }
                Outcome::Conflict(now) => Ok(Step::Again(now)),
            };
        }
        let lease = self.writer.lease(stored).await?;
        let CurrentObject { object: old, revision, .. } = current;
        // Only a hook needs the old and new objects afterwards.
        let hooked = self.writer.hook(stored).map(|hook| (hook, old, new.clone()));
        match self.put(new, revision, lease).await? {
            Outcome::Done(written) => {
                if let Some((hook, old, new)) = hooked {
                    hook.after_store(&old, Some(&new)).await;
                }
                Ok(Step::Done(written))
            }
            Outcome::Conflict(now) => Ok(Step::Again(now)),
        }
    }

    /// Stores an object. As in upstream, one that is too large for the store is tried again without its
    /// `managedFields`, unless it was applied.
    pub(super) async fn put(
        &self,
        mut object: Value,
        expected: i64,
        lease: i64,
    ) -> Result<Outcome<WrittenObject>, Status> {
        let stored = &self.resource.stored;
        let may_shrink = !self.manager.recorded && object.metadata().managed_fields().is_set();
        let mut spare = may_shrink.then(|| object.clone());
        loop {
            let written = stored.put(object, expected, lease, self.wanted).await;
            match spare.take() {
                Some(again) if written.as_ref().is_err_and(|status| status.code == 413) => object = again,
                _ => return written,
            }
            object.metadata_mut().remove(ObjectMeta::MANAGED_FIELDS);
        }
    }

    /// Checks that the object's name, if set, is the name in the path.
    pub(crate) fn check_named(&self, name: &str) -> Result<(), Status> {
        if name.is_empty() || name == self.name {
            return Ok(());
        }
        let message =
            format!("the name of the object ({name}) does not match the name on the URL ({})", self.name);
        Err(Status::bad_request(message))
    }

    /// A UID in the sent object is a precondition: it must not replace another object of the same name.
    pub(crate) fn check_uid(&self, sent: &Value, current: &Value) -> Result<(), Status> {
        let (asked, actual) = (sent.metadata().uid(), current.metadata().uid());
        if asked.is_empty() || asked == actual {
            return Ok(());
        }
        let stored = &self.resource.stored;
        let why = format!("Precondition failed: UID in precondition: {asked}, UID in object meta: {actual}");
        Err(Status::conflict(stored.group(), &stored.plural, self.name, &why))
    }

    /// Name and namespace in the object must be those in the path.
    fn check_name(&self, new: &mut Value) -> Result<(), Status> {
        self.check_named(new.metadata().name())?;
        let meta = new.metadata_mut();
        self.settle_namespace(meta)?;
        meta.set(ObjectMeta::NAME, self.name);
        Ok(())
    }

    /// Optimistic concurrency: the revision the client saw must be the current one, if it names one.
    fn check_revision(&self, new: &mut Value, current: i64) -> Result<(), Status> {
        let stored = &self.resource.stored;
        let facts = &self.resource.facts;
        let meta = new.metadata_mut();
        match meta.resource_version() {
            "" | "0" if !stored.form.strategy.unconditional_update => {
                let at = Path::new("metadata").child("resourceVersion");
                let error = Error::invalid(&at, 0, "must be specified for an update");
                Err(Status::invalid(&facts.group, &facts.plural, self.name, &[error]))
            }
            "" | "0" => {
                meta.set(ObjectMeta::RESOURCE_VERSION, current.to_string());
                Ok(())
            }
            asked if asked.parse() == Ok(current) => Ok(()),
            _ => Err(Status::stale(&facts.group, &facts.plural, self.name)),
        }
    }
}

enum Step {
    Done(WrittenObject),
    /// A concurrent write won; has the current object.
    Again(Option<CurrentObject>),
}

/// Whether an object that is being deleted has nothing left to wait for.
pub fn is_finished(object: &Value, form: &Form) -> bool {
    let meta = object.metadata();
    meta.deletion_timestamp().is_set()
        && meta.finalizers().is_empty()
        && meta.deletion_grace_period_seconds().unwrap_or(0) == 0
        && (!form.is_namespace() || Namespace::of(object).spec().finalizers().is_empty())
}
