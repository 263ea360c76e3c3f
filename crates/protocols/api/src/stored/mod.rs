//! Reads objects as any API server has left them in etcd.
//!
//! An object stays in the version and encoding of its last write, which may be many releases ago. As in upstream, it is
//! decoded by the schema of that version, defaulted, and converted. A version that is unknown, or a field that the
//! conversion would drop, is an error: the next write would make the loss permanent.
//!
//! Fields that the stored version does not have (any more) are skipped, as upstream skips them.

mod on_read;

use crate::codec::{self, DecodeError, FieldValidation, MediaType, proto};
use crate::convert::{ConvertError, convert_lossless};
use crate::view::View;
use crate::view::meta::ObjectMeta;
use crate::{Map, Value, defaults, facts, object};

pub use on_read::{IpFamily, drop_hidden};

/// Start of a self-described CBOR document, in which upstream stores custom resources under an alpha feature gate.
const CBOR_MAGIC: &[u8] = &[0xd9, 0xd9, 0xf7];

/// An error from decoding a stored object as the expected kind.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum Error {
    /// Neither JSON nor protobuf.
    #[error(transparent)]
    Malformed(DecodeError),
    /// CBOR.
    #[error("the value is encoded as CBOR (feature gate CBORServingAndStorage), which is not supported")]
    Cbor,
    /// A version that has been removed from Kubernetes, or that a later release has added.
    #[error("no kind {kind:?} is registered for version {api_version:?}")]
    UnknownVersion {
        /// `apiVersion` of the value.
        api_version: String,
        /// `kind` of the value.
        kind: String,
    },
    /// An object of another kind.
    #[error("found a {found:?} in version {api_version:?} where a {expected} is expected")]
    WrongKind {
        /// `apiVersion` of the value.
        api_version: String,
        /// `kind` of the value.
        found: String,
        /// Kind of the resource.
        expected: String,
    },
    /// The value does not fit the schema of its own version.
    #[error("invalid object in version {api_version:?}: {cause}")]
    Decode {
        /// `apiVersion` of the value.
        api_version: String,
        /// The underlying error.
        cause: DecodeError,
    },
    /// The object cannot be converted to the requested version.
    #[error("failed to convert from version {api_version:?} without loss: {cause}")]
    Convert {
        /// `apiVersion` of the value.
        api_version: String,
        /// The underlying error.
        cause: ConvertError,
    },
}

/// Reads a stored object of a built-in kind, and gives it in `group` and `version` with all defaults.
///
/// `primary` is the family of the cluster's first Service CIDR.
pub fn decode(
    bytes: &[u8],
    (group, version, kind): (&str, &str, &str),
    primary: IpFamily,
) -> Result<Value, Error> {
    let media = media_type(bytes)?;
    let (api_version, found) = codec::peek(bytes, media).map_err(Error::Malformed)?;
    if found != kind {
        return Err(Error::WrongKind { api_version, found, expected: kind.to_owned() });
    }
    let (stored_group, stored_version) = object::split_api_version(&api_version);
    let Some(stored) = facts::builtin().kind(stored_group, stored_version, kind) else {
        return Err(Error::UnknownVersion { api_version, kind: found });
    };
    let mut object = match codec::decode(bytes, media, &stored.schema, FieldValidation::Ignore) {
        Ok(decoded) => decoded.value,
        Err(cause) => return Err(Error::Decode { api_version, cause }),
    };
    let lacks_disruption_mode = on_read::lacks_disruption_mode(kind, &object);
    if (stored.group, stored.version) != (group, version) {
        defaults::apply(stored.group, stored.version, kind, &mut object);
        object = convert_lossless(object, group, version)
            .map_err(|cause| Error::Convert { api_version, cause })?;
    }
    defaults::apply(group, version, kind, &mut object);
    if lacks_disruption_mode {
        on_read::remove_disruption_mode(&mut object);
    }
    on_read::apply(group, kind, &mut object, primary);
    Ok(object)
}

/// Reads a stored custom resource. Pruning, defaulting and conversion are left to its CRD.
pub fn decode_custom(bytes: &[u8]) -> Result<Value, Error> {
    media_type(bytes)?;
    let mut object: Value = serde_json::from_slice(bytes)
        .map_err(|error| Error::Malformed(DecodeError::Syntax(format!("invalid JSON: {error}"))))?;
    // Kubernetes 1.10 and older set no generation, and did not check the types in the metadata.
    if object.metadata().json().is_object() && object.metadata().generation() == 0 {
        let metadata = object.metadata_mut();
        repair_metadata(metadata.json_mut());
        metadata.set(ObjectMeta::GENERATION, 1);
    }
    Ok(object)
}

/// Drops the fields of stored metadata that are unknown or have the wrong type. Anything but an object is left as it is.
pub fn repair_metadata(metadata: &mut Value) {
    let (Some(schema), Some(fields)) =
        (facts::builtin().schema("meta/v1", "ObjectMeta"), metadata.as_object_mut())
    else {
        return;
    };
    let normalize = |value: Value| codec::normalize(value, &schema, FieldValidation::Ignore);
    fields.retain(|name, value| {
        let mut alone = Map::new();
        alone.insert(name.clone(), value.clone());
        normalize(alone.into()).is_ok()
    });
    if let Ok(decoded) = normalize(metadata.clone()) {
        *metadata = decoded.value;
    }
}

/// Whether an object is nested too deeply to be decoded again. A patch, or the `managedFields` of an object, can go deeper
/// than a request may.
pub fn is_too_deep(object: &Value) -> bool {
    fn exceeds(value: &Value, levels: usize) -> bool {
        match value {
            Value::Array(items) => levels == 0 || items.iter().any(|item| exceeds(item, levels - 1)),
            Value::Object(map) => levels == 0 || map.values().any(|field| exceeds(field, levels - 1)),
            _ => false,
        }
    }
    exceeds(object, proto::DEPTH_MAX)
}

fn media_type(bytes: &[u8]) -> Result<MediaType, Error> {
    if bytes.starts_with(proto::MAGIC) {
        Ok(MediaType::Protobuf)
    } else if bytes.starts_with(CBOR_MAGIC) {
        Err(Error::Cbor)
    } else {
        Ok(MediaType::Json)
    }
}

#[cfg(test)]
mod tests;
