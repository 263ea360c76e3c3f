//! One version of a kind, built-in or defined by a CRD: how its objects are decoded, defaulted, validated and printed.
//!
//! Handlers use the form and never look up kinds by name, so custom resources take the same code path as built-in ones.
//!
//! Unlike upstream, if a CRD has no conversion webhook, a version without `selectableFields` has those of the storage
//! version, since all versions then have the same fields. An object that is stored in a version that was removed from
//! its CRD can still be read, and is pruned at its next write.

mod printing;

use std::sync::Arc;

use isopod_api::codec::{self, DecodeError, Decoded, FieldValidation, proto};
use isopod_api::convert::convert;
use isopod_api::facts::{Name, ResourceFacts};
use isopod_api::field::ErrorList;
use isopod_api::schema::Schema;
use isopod_api::status::Status;
use isopod_api::view::View;
use isopod_api::view::meta::ObjectMeta;
use isopod_api::{Value, defaults, object, stored};
use isopod_apiextensions::{Part, Selectable, Version};
use isopod_apiserver_core::kinds::{Strategy, apiextensions, strategy};
use isopod_apiserver_core::managedfields::Versions;

use super::conversion::Conversion;
use crate::negotiate::Media;
use crate::type_meta;
use crate::version::priority;

/// The strategy of all custom resources.
static CUSTOM: Strategy = Strategy {
    generation: true,
    unconditional_update: false,
    warnings: apiextensions::finalizer_warnings,
    prepare_for_status_update: |new, old, _| {
        // Status alone is written, not metadata as with most built-in kinds.
        let Some(mut metadata) = old.metadata().if_set().cloned() else { return };
        if new.metadata().managed_fields().is_set() {
            metadata.copy_from(ObjectMeta::MANAGED_FIELDS, new.metadata());
        }
        *new.metadata_mut() = metadata;
    },
    ..Strategy::DEFAULT
};

/// A kind in one version.
#[derive(Debug, Clone)]
pub struct Form {
    /// API group.
    pub group: Name,
    /// Version of the group.
    pub version: Name,
    /// Name of the kind.
    pub kind: Name,
    /// Name of the kind of its lists.
    pub list_kind: Name,
    /// The schema that its objects are decoded with.
    pub schema: Schema,
    /// The kind-specific rules.
    pub strategy: &'static Strategy,
    /// The CRD's data, for a custom resource.
    custom: Option<Custom>,
}

/// A version of a custom resource, and all versions in which its objects may be stored.
#[derive(Debug, Clone)]
struct Custom {
    version: Arc<Version>,
    all: Arc<[Arc<Version>]>,
    /// Identifies the CRD and its state.
    basis: Name,
    /// The selectable fields of the stored objects. Versions that share a cache have the union of their fields.
    selectable: Arc<[Selectable]>,
    conversion: Option<Arc<Conversion>>,
}

impl Custom {
    fn known(&self, version: &str) -> Option<&Arc<Version>> {
        self.all.iter().find(|known| known.name == version)
    }
}

/// The union of the selectable fields of some versions.
fn selectable<'v>(versions: impl Iterator<Item = &'v Arc<Version>>) -> Arc<[Selectable]> {
    let mut fields: Vec<Selectable> = Vec::new();
    for field in versions.flat_map(|version| &version.selectable) {
        if !fields.contains(field) {
            fields.push(field.clone());
        }
    }
    fields.into()
}

impl Form {
    /// The form in which a built-in resource shows its objects.
    pub fn shown(facts: &ResourceFacts) -> Form {
        Form {
            group: facts.group.clone(),
            version: facts.version.clone(),
            kind: facts.kind.clone(),
            list_kind: format!("{}List", facts.kind).into(),
            schema: facts.schema.clone(),
            strategy: strategy(&facts.storage_group, &facts.kind),
            custom: None,
        }
    }

    /// The form of one version of a custom resource. `basis` identifies the state of its CRD, and `conversion` is its
    /// conversion webhook, if any.
    pub fn custom(
        (group, kind, list_kind): (Name, Name, Name),
        version: &Arc<Version>,
        all: &Arc<[Arc<Version>]>,
        basis: Name,
        conversion: Option<Arc<Conversion>>,
    ) -> Form {
        let selectable = match conversion {
            Some(_) => selectable(std::iter::once(version)),
            None => selectable(all.iter()),
        };
        Form {
            group,
            version: version.name.clone().into(),
            kind,
            list_kind,
            schema: isopod_api::facts::builtin().unstructured().clone(),
            strategy: &CUSTOM,
            custom: Some(Custom {
                version: Arc::clone(version),
                all: Arc::clone(all),
                basis,
                selectable,
                conversion,
            }),
        }
    }

    /// This version in the CRD; `None` for built-in kinds.
    pub fn definition(&self) -> Option<&Version> {
        self.custom.as_ref().map(|custom| &*custom.version)
    }

    /// The warning for a deprecated version: the CRD's own text, or which version to use instead.
    pub fn deprecation(&self) -> Option<String> {
        let Custom { version, all, .. } = self.custom.as_ref()?;
        let own = version.deprecation.as_ref()?;
        if !own.is_empty() {
            return Some(own.clone());
        }
        let mut warning = format!("{} {} is deprecated", self.api_version(), self.kind);
        let newer = all.iter().filter(|other| other.served && other.deprecation.is_none());
        let newer = newer.filter(|other| priority(&other.name) > priority(&version.name));
        if let Some(best) = newer.max_by_key(|other| priority(&other.name)) {
            warning += &format!("; use {} {}", object::api_version(&self.group, &best.name), self.kind);
        }
        Some(warning)
    }

    /// The form in which the objects of a built-in resource are stored.
    pub fn stored(facts: &ResourceFacts) -> Form {
        let (group, version) = (&facts.storage_group, &facts.storage_version);
        let known = isopod_api::facts::builtin().kind(group, version, &facts.kind);
        Form {
            group: group.clone(),
            version: version.clone(),
            schema: known.map_or_else(|| facts.schema.clone(), |kind| kind.schema.clone()),
            ..Form::shown(facts)
        }
    }

    /// Identifies the state of the CRD; empty for built-in kinds.
    pub fn basis(&self) -> &str {
        self.custom.as_ref().map_or("", |custom| &custom.basis)
    }

    /// The schema as field ownership reads it.
    pub fn ownership(&self) -> &Schema {
        self.definition().map_or(&self.schema, Version::ownership)
    }

    /// `apiVersion` of its objects.
    pub fn api_version(&self) -> String {
        object::api_version(&self.group, &self.version)
    }

    /// Group, version and kind.
    pub fn gvk(&self) -> (&str, &str, &str) {
        (&self.group, &self.version, &self.kind)
    }

    /// Whether this is the Namespace kind, whose deletion waits for its content.
    pub fn is_namespace(&self) -> bool {
        self.group.is_empty() && self.kind == "Namespace"
    }

    /// Decodes an object.
    pub fn decode(
        &self,
        bytes: &[u8],
        media: Media,
        validation: FieldValidation,
    ) -> Result<Decoded, DecodeError> {
        let decoded = match codec::decode(bytes, media, &self.schema, validation) {
            // The fields that the CRD does not declare belong in the same error.
            Err(DecodeError::Strict(warnings)) if self.custom.is_some() => {
                Decoded { warnings, ..codec::decode(bytes, media, &self.schema, FieldValidation::Ignore)? }
            }
            decoded => decoded?,
        };
        self.known(decoded, validation)
    }

    /// Brings an object that was made in memory to the form that decoding gives.
    pub fn normalize(&self, object: Value, validation: FieldValidation) -> Result<Decoded, DecodeError> {
        self.known(codec::normalize(object, &self.schema, validation)?, validation)
    }

    /// An object without content, as a decoder gives it.
    pub fn empty(&self) -> Value {
        // There is nothing to prune, so this avoids compiling the schema of a custom resource.
        let empty =
            codec::normalize(Value::Object(Default::default()), &self.schema, FieldValidation::Ignore);
        empty.map(|decoded| decoded.value).unwrap_or_default()
    }

    /// Normalizes an object to what reading it from the store would give.
    pub fn settle(&self, object: &mut Value) {
        if self.custom.is_none() {
            codec::settle(object, &self.schema);
            stored::drop_hidden(&self.group, &self.kind, object);
        }
    }

    /// Prunes the fields that the CRD's schema does not declare.
    fn known(&self, mut decoded: Decoded, validation: FieldValidation) -> Result<Decoded, DecodeError> {
        let Some(version) = self.definition() else { return Ok(decoded) };
        let dropped = version.prune_request(&mut decoded.value)?;
        if validation != FieldValidation::Ignore {
            // Upstream finds duplicates first.
            decoded.warnings.sort_by_key(|warning| warning.starts_with("unknown field"));
            let unknown = dropped.into_iter().map(|path| format!("unknown field {path:?}"));
            decoded.warnings.extend(unknown.take(codec::PROBLEMS_MAX));
        }
        if validation == FieldValidation::Strict && !decoded.warnings.is_empty() {
            return Err(DecodeError::Strict(decoded.warnings));
        }
        Ok(decoded)
    }

    /// Applies defaults.
    pub fn default(&self, object: &mut Value) {
        match self.definition() {
            Some(version) => version.default(object),
            None => defaults::apply(&self.group, &self.version, &self.kind, object),
        }
    }

    /// Converts an object from another version to this one.
    pub fn convert(&self, mut object: Value) -> Result<Value, Status> {
        let Some(version) = self.definition() else {
            return convert(object, &self.group, &self.version)
                .map_err(|e| Status::bad_request(e.to_string()));
        };
        type_meta::set_api_version(&mut object, &self.api_version());
        version.prune_stored(&mut object);
        Ok(object)
    }

    /// Converts a stored custom resource of any version to this one.
    pub fn revive(&self, mut object: Value) -> Result<Value, Status> {
        let api_version = type_meta::api_version(&object).to_owned();
        let (group, version) = object::split_api_version(&api_version);
        let stored = self.custom.as_ref().and_then(|custom| custom.known(version));
        if let Some(stored) = stored {
            // Readers also get the defaults that were added to the CRD later.
            stored.prune_stored(&mut object);
            stored.default(&mut object);
        }
        if (group, version) == (&*self.group, &*self.version) || self.asks_webhook() {
            return Ok(object);
        }
        if stored.is_none() {
            // Its version was removed from the CRD, so no schema says which of its fields are unknown.
            type_meta::set_api_version(&mut object, &self.api_version());
            return Ok(object);
        }
        self.convert(object)
    }

    /// Whether a webhook converts its objects: [`Form::revive`] leaves them in the version they are stored in.
    pub fn asks_webhook(&self) -> bool {
        self.custom.as_ref().is_some_and(|custom| custom.conversion.is_some())
    }

    /// Whether a stored object needs the conversion webhook to be served in this version.
    pub fn is_foreign(&self, object: &Value) -> bool {
        self.asks_webhook() && type_meta::api_version(object) != self.api_version()
    }

    /// Converts objects to this version with the webhook, in order.
    pub async fn converted(&self, objects: Vec<Value>) -> Result<Vec<Value>, Status> {
        match &self.custom {
            Some(Custom { version, conversion: Some(conversion), .. }) if !objects.is_empty() => {
                // Boxed, or the webhook call would inflate the future of every request that reads an object.
                Box::pin(conversion.convert(&self.group, version, objects)).await
            }
            _ => Ok(objects),
        }
    }

    /// Converts objects to another version of the CRD with the webhook, in order.
    pub(super) async fn converted_to(
        &self,
        api_version: &str,
        objects: Vec<Value>,
    ) -> Result<Vec<Value>, Status> {
        let custom = self.custom.as_ref();
        let version = custom.and_then(|custom| custom.known(object::split_api_version(api_version).1));
        match custom.and_then(|custom| custom.conversion.as_ref()).zip(version) {
            Some((conversion, version)) => Box::pin(conversion.convert(&self.group, version, objects)).await,
            None => Err(Status::internal(format!("no conversion webhook for {api_version}"))),
        }
    }

    /// Converts an object to the CRD's storage version with the webhook; `None` if no conversion is needed.
    pub async fn foreign(&self, object: &Value) -> Result<Option<Value>, Status> {
        let Some(Custom { version, all, conversion: Some(conversion), .. }) = &self.custom else {
            return Ok(None);
        };
        match all.iter().find(|known| known.storage) {
            Some(storage) if storage.name != version.name => {
                let mut stored =
                    Box::pin(conversion.convert(&self.group, storage, vec![object.clone()])).await?;
                Ok(stored.pop())
            }
            _ => Ok(None),
        }
    }

    /// Validates an object against this version of the CRD, except for its metadata.
    pub fn faults(
        &self,
        new: &Value,
        old: Option<&Value>,
        part: Part,
        warnings: &mut Vec<String>,
    ) -> ErrorList {
        let Some(version) = self.definition() else { return ErrorList::new() };
        version.validate(new, old, part, apiextensions::embedded_metadata, warnings)
    }

    /// The object in protobuf, with its envelope.
    pub fn encode_proto(&self, object: &Value) -> Vec<u8> {
        proto::encode_object(&self.schema, object)
    }
}

/// Each managedFields entry is in the version of the request that wrote it.
impl Versions for Form {
    fn schema(&self, api_version: &str) -> Option<&Schema> {
        let (group, version) = object::split_api_version(api_version);
        match &self.custom {
            _ if api_version == self.api_version() => Some(self.ownership()),
            Some(custom) => {
                custom.known(version).filter(|_| group == self.group).map(|known| known.ownership())
            }
            None => isopod_api::facts::builtin().kind(group, version, &self.kind).map(|known| &known.schema),
        }
    }

    fn convert(&self, object: &Value, api_version: &str) -> Option<Value> {
        if type_meta::api_version(object) == api_version {
            return Some(object.clone());
        }
        let (group, version) = object::split_api_version(api_version);
        let Some(custom) = &self.custom else { return convert(object.clone(), group, version).ok() };
        let known = custom.known(version).filter(|_| group == self.group)?;
        if self.asks_webhook() {
            // See `converted`.
            return None;
        }
        let mut object = object.is_object().then(|| object.clone())?;
        type_meta::set_api_version(&mut object, api_version);
        known.prune(&mut object).ok()?;
        Some(object)
    }
}

#[cfg(test)]
mod tests {
    use isopod_api::json;

    use super::*;
    use crate::authn::tests_support::Fixed;
    use crate::layers::Objects;

    #[test]
    fn a_version_without_selectable_fields_has_those_of_the_stored_one() {
        let version = |name: &str, fields: Value| {
            let version =
                json!({"name": name, "served": true, "storage": name == "v1", "selectableFields": fields});
            Arc::new(Version::new(&version))
        };
        let [a, b] = ["a", "b"].map(|name| json!([{"jsonPath": format!(".{name}")}]));
        let all: Arc<[Arc<Version>]> =
            [version("v1", a), version("v2", Value::Null), version("v3", b)].into();
        let form = |at: usize, conversion| {
            let names = ("example.com".into(), "Thing".into(), "ThingList".into());
            Form::custom(names, &all[at], &all, "1".into(), conversion)
        };
        let knows =
            |form: &Form| ["a", "b"].map(|label| form.selectable_label("example.com", label).is_some());
        assert_eq!([0, 1, 2].map(|at| knows(&form(at, None))), [[true, false], [true, false], [false, true]]);
        let bare = form(1, None);
        let selected = bare.selected(&json!({"a": "x", "b": "y"}));
        assert_eq!(bare.position("a").map(|at| &*selected[at]), Some("x"));

        // A converted object may lack the field. This webhook is never called.
        let webhook = json!({"conversionReviewVersions": ["v1"], "clientConfig": {"caBundle": "none"}});
        let definition = json!({"spec": {"conversion": {"strategy": "Webhook", "webhook": webhook}}});
        let objects: Arc<dyn Objects> = Arc::new(Fixed::default());
        let conversion = Conversion::of(definition.view(), &objects);
        assert!(conversion.is_some());
        assert_eq!(knows(&form(1, conversion)), [false, false]);
    }
}
