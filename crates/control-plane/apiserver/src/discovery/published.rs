//! Caches of the discovery and OpenAPI documents.

use std::sync::Arc;

use bytes::Bytes;
use parking_lot::Mutex;

/// Aggregated discovery documents, by requested variant.
type Documents = std::collections::BTreeMap<&'static str, Document>;

/// Lazily built discovery documents.
#[derive(Debug, Default)]
pub(crate) struct Published {
    pub(crate) openapi: Arc<crate::openapi::Documents>,
    /// Valid for one generation of the served resources and of the extension API servers.
    pub(super) aggregated: Mutex<((u64, u64), Documents)>,
}

/// A document and its hash.
#[derive(Debug, Clone)]
pub(super) struct Document {
    pub(super) body: Bytes,
    pub(super) etag: String,
}
