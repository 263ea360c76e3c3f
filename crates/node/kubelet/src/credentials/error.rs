//! Errors in a `CredentialProviderConfig`. Messages begin with the field path, like upstream's validation errors.

use std::path::PathBuf;

use isopod_api::{duration, yaml};

/// Why a `CredentialProviderConfig` is invalid.
#[derive(Debug, thiserror::Error)]
pub enum ProviderConfigError {
    /// The text is not YAML of the expected shape.
    #[error(transparent)]
    Decode(#[from] yaml::Error),
    /// The object is of another kind.
    #[error("kind: expected CredentialProviderConfig, got {0:?}")]
    WrongKind(String),
    /// The API version is not supported.
    #[error("apiVersion: {version:?} is not one of {}", supported.join(", "))]
    UnsupportedVersion {
        /// The version in the file.
        version: String,
        /// The supported versions.
        supported: &'static [&'static str],
    },
    /// The list of providers is empty.
    #[error("providers: Required value: at least 1 item in plugins is required")]
    NoProviders,
    /// A provider is invalid.
    #[error("providers[{index}].{error}")]
    Provider {
        /// Its position in the list.
        index: usize,
        /// Its first invalid field.
        error: ProviderFieldError,
    },
}

/// Why a field of one credential provider is invalid.
#[derive(Debug, thiserror::Error)]
pub enum ProviderFieldError {
    /// The field at this path is missing or empty.
    #[error("{0}: Required value")]
    Required(&'static str),
    /// `matchImages` is empty.
    #[error("matchImages: Required value: at least 1 item in matchImages is required")]
    NoMatchImages,
    /// A value is malformed.
    #[error("{field}: Invalid value: {value:?}: {detail}")]
    Invalid {
        /// The field path within the provider.
        field: String,
        /// Its value.
        value: String,
        /// The violated constraint.
        detail: String,
    },
    /// A value is not one of the supported ones.
    #[error("{field}: Unsupported value: {value:?}: supported values: {}", supported.join(", "))]
    Unsupported {
        /// The field path within the provider.
        field: &'static str,
        /// Its value.
        value: String,
        /// The supported values.
        supported: &'static [&'static str],
    },
    /// A value that must be unique is repeated.
    #[error("{field}: Duplicate value: {value:?}")]
    Duplicate {
        /// The field path within the provider.
        field: String,
        /// Its value.
        value: String,
    },
    /// `defaultCacheDuration` is not a duration.
    #[error("defaultCacheDuration: Invalid value: {0}")]
    InvalidCacheDuration(duration::ParseError),
    /// `tokenAttributes` is set, but needs this API version.
    #[error("tokenAttributes: Forbidden: tokenAttributes is only supported for {0} API version")]
    TokenAttributesUnsupported(&'static str),
    /// Service account annotations are required, but a service account is not.
    #[error(
        "tokenAttributes.requiredServiceAccountAnnotationKeys: Forbidden: requireServiceAccount cannot be false when \
         requiredServiceAccountAnnotationKeys is set"
    )]
    AnnotationsWithoutServiceAccount,
    /// The plugin binary is not an executable file.
    #[error("name: {0} is not an executable file")]
    NotExecutable(PathBuf),
    /// The plugin binary cannot be accessed.
    #[error("name: {path}: {error}")]
    Inaccessible {
        /// The path of the binary.
        path: PathBuf,
        /// The I/O error.
        error: std::io::Error,
    },
}
