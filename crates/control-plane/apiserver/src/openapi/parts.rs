//! Caches each resource's contribution to the OpenAPI documents.
//!
//! With a thousand CRDs a document is 30 MB, and a change to one CRD affects a thousandth of it. So documents are
//! assembled from parts: one for all built-in kinds and one per custom resource. The parts of a group version are built
//! by the first request that needs them. If there are custom resources, the parts of the v2 documents are built in the
//! background, so that no request waits for all of them.

use std::collections::HashMap;
use std::sync::{Arc, Weak};
use std::time::Duration;

use isopod_api::openapi::{Flavor, define};
use isopod_api::{Map, Value};
use parking_lot::Mutex;
use tokio_util::sync::CancellationToken;

use super::packed::{Packed, Packer, Pieces};
use super::{custom, gnostic, paths};
use crate::registry::{Registry, Resource, Served};

/// Debounce delay before rebuilding parts: CRDs come in bursts, and startup has priority.
const BURST: Duration = Duration::from_millis(200);

/// How a document is written.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub(super) enum Format {
    /// Version 2 as JSON.
    V2,
    /// Version 2 as gnostic's protobuf.
    V2Proto,
    /// Version 3 as JSON.
    V3,
}

impl Format {
    pub(super) fn flavor(self) -> Flavor {
        if self == Format::V3 { Flavor::V3 } else { Flavor::V2 }
    }
}

/// The formats of whole documents.
const WHOLE: [Format; 2] = [Format::V2, Format::V2Proto];

/// A fragment of a document: some of its paths and schemas.
#[derive(Debug)]
pub(super) struct Part {
    paths: Arc<Packed>,
    schemas: Arc<Packed>,
}

impl Part {
    pub(super) fn new(packer: &mut Packer, format: Format, paths: &Map, schemas: &Map) -> Part {
        let mut packed = |encode, members: &Map| {
            let mut section = Section::new(packer, format, encode);
            members.iter().for_each(|(name, value)| section.add(name, value));
            section.finish()
        };
        Part { paths: packed(gnostic::path, paths), schemas: packed(gnostic::definition, schemas) }
    }

    /// The part for built-in resources and kinds. It is large, so only one piece at a time is held as values.
    fn built_in<'r>(
        packer: &mut Packer,
        format: Format,
        resources: impl Iterator<Item = &'r Resource> + Clone,
        kinds: &[isopod_api::openapi::Kind<'r>],
    ) -> Part {
        let flavor = format.flavor();
        let mut section = Section::new(packer, format, gnostic::path);
        for resource in resources.clone() {
            paths::of(resource, flavor).iter().for_each(|(path, item)| section.add(path, item));
        }
        let paths = section.finish();
        let mut section = Section::new(packer, format, gnostic::definition);
        let resources = resources.map(|resource| &resource.facts);
        define(resources, kinds, flavor, &mut |name, definition| section.add(name, &definition));
        Part { paths, schemas: section.finish() }
    }
}

/// Paths or schemas, packed as they come.
struct Section<'p> {
    packer: &'p mut Packer,
    /// Encodes a member as protobuf; `None` means JSON.
    encode: Option<fn(&str, &Value) -> Vec<u8>>,
}

impl Section<'_> {
    fn new(packer: &mut Packer, format: Format, encode: fn(&str, &Value) -> Vec<u8>) -> Section<'_> {
        Section { packer, encode: (format == Format::V2Proto).then_some(encode) }
    }

    fn add(&mut self, name: &str, value: &Value) {
        let text = match self.encode {
            Some(encode) => encode(name, value),
            None => {
                let comma = if self.packer.is_empty() { "" } else { "," };
                format!("{comma}{}:{value}", Value::from(name)).into()
            }
        };
        self.packer.write(&text);
    }

    fn finish(self) -> Arc<Packed> {
        Arc::new(self.packer.take())
    }
}

/// Joins parts to a document.
pub(super) fn join(format: Format, parts: &[Arc<Part>]) -> Pieces {
    let mut pieces = Pieces::default();
    let section = |pieces: &mut Pieces, of: fn(&Part) -> &Arc<Packed>| {
        let filled = parts.iter().map(|part| of(part)).filter(|packed| packed.len() > 0);
        for (at, packed) in filled.enumerate() {
            if at > 0 && format != Format::V2Proto {
                pieces.text(",");
            }
            pieces.packed(packed);
        }
    };
    let info = info();
    if format == Format::V2Proto {
        let length = |of: fn(&Part) -> &Arc<Packed>| parts.iter().map(|part| of(part).len()).sum();
        pieces.text(gnostic::head(&info, length(|part| &part.paths)));
        section(&mut pieces, |part| &part.paths);
        pieces.text(gnostic::definitions_head(length(|part| &part.schemas)));
        section(&mut pieces, |part| &part.schemas);
        return pieces;
    }
    let [head, middle, end] = match format {
        Format::V3 => ["\"openapi\":\"3.0.0\"", "},\"components\":{\"schemas\":{", "}}}"],
        _ => ["\"swagger\":\"2.0\"", "},\"definitions\":{", "}}"],
    };
    pieces.text(format!("{{{head},\"info\":{info},\"paths\":{{"));
    section(&mut pieces, |part| &part.paths);
    pieces.text(middle);
    section(&mut pieces, |part| &part.schemas);
    pieces.text(end);
    pieces
}

/// The cache of document parts.
#[derive(Debug, Default)]
pub(crate) struct Documents {
    /// Serializes the building of documents.
    pub(super) turn: tokio::sync::Mutex<()>,
    /// The parts that do not depend on CRDs: all built-in kinds in v2, and the schemas that custom groups share in v3.
    built_in: Mutex<HashMap<Format, Arc<Part>>>,
    /// Keyed by the resource's memory address, which the weak reference keeps unique.
    added: Mutex<HashMap<usize, CustomParts>>,
}

/// The cached parts of a custom resource.
#[derive(Debug)]
struct CustomParts {
    resource: Weak<Resource>,
    parts: Vec<(Format, Arc<Part>)>,
}

impl Documents {
    /// The parts of the whole OpenAPI v2 document, in order. Anything that serves more resources adds its part here.
    pub(super) fn of_all(&self, served: &Served, format: Format) -> Vec<Arc<Part>> {
        let packer = &mut Packer::default();
        let built_in = self.built_in(format, || {
            let own = served.resources().iter().map(|r| &**r).filter(|r| r.form.definition().is_none());
            Part::built_in(packer, format, own, &[])
        });
        let added = custom::chosen(served, None).map(|resource| self.added(packer, resource, format));
        std::iter::once(built_in).chain(added).collect()
    }

    /// The parts of the document of one group version, in order.
    pub(super) fn of_group(&self, served: &Served, group: &str, version: &str) -> Vec<Arc<Part>> {
        let (packer, only) = (&mut Packer::default(), Some((group, version)));
        let own = served.resources().iter().map(|r| &**r).filter(|resource| {
            let facts = &resource.facts;
            resource.form.definition().is_none() && facts.group == group && facts.version == version
        });
        // The schemas that subresources of custom resources may refer to.
        let has_added = custom::chosen(served, only).next().is_some();
        let kinds = if has_added { &[("autoscaling", "v1", "Scale")][..] } else { &[] };
        let first = match own.clone().next() {
            // Large and rarely read, so built on demand and not cached.
            Some(_) => Arc::new(Part::built_in(packer, Format::V3, own, kinds)),
            None => self.built_in(Format::V3, || Part::built_in(packer, Format::V3, own, kinds)),
        };
        let added = custom::chosen(served, only).map(|resource| self.added(packer, resource, Format::V3));
        std::iter::once(first).chain(added).collect()
    }

    fn built_in(&self, format: Format, make: impl FnOnce() -> Part) -> Arc<Part> {
        let known = self.built_in.lock().get(&format).cloned();
        known.unwrap_or_else(|| {
            let part = Arc::new(make());
            self.built_in.lock().insert(format, Arc::clone(&part));
            part
        })
    }

    fn known(&self, resource: &Arc<Resource>, format: Format) -> Option<Arc<Part>> {
        let all = self.added.lock();
        let mut parts = all.get(&(Arc::as_ptr(resource) as usize))?.parts.iter();
        parts.find(|(of, _)| *of == format).map(|(_, part)| Arc::clone(part))
    }

    fn added(&self, packer: &mut Packer, resource: &Arc<Resource>, format: Format) -> Arc<Part> {
        self.known(resource, format).unwrap_or_else(|| {
            let flavor = format.flavor();
            let (paths, schemas) = (paths::of(resource, flavor), custom::models(resource, flavor));
            self.keep(resource, format, Part::new(packer, format, &paths, &schemas))
        })
    }

    fn keep(&self, resource: &Arc<Resource>, format: Format, part: Part) -> Arc<Part> {
        let part = Arc::new(part);
        let mut all = self.added.lock();
        let new = || CustomParts { resource: Arc::downgrade(resource), parts: Vec::new() };
        let parts = &mut all.entry(Arc::as_ptr(resource) as usize).or_insert_with(new).parts;
        // A request may have built it concurrently with the background task.
        let known = parts.iter().find(|(of, _)| *of == format).map(|(_, known)| Arc::clone(known));
        known.unwrap_or_else(|| {
            parts.push((format, Arc::clone(&part)));
            part
        })
    }

    /// Drops the parts of resources that are no longer served, and builds those missing for custom resources.
    fn refresh_parts(&self, packer: &mut Packer, served: &Served) {
        self.added.lock().retain(|_, added| added.resource.strong_count() > 0);
        for resource in custom::chosen(served, None) {
            let mut missing = WHOLE.into_iter().filter(|format| self.known(resource, *format).is_none());
            let Some(first) = missing.next() else { continue };
            // A schema takes longest to unpack.
            let (paths, schemas) = (paths::of(resource, Flavor::V2), custom::models(resource, Flavor::V2));
            for format in std::iter::once(first).chain(missing) {
                self.keep(resource, format, Part::new(packer, format, &paths, &schemas));
            }
        }
        if custom::chosen(served, None).next().is_some() {
            WHOLE.into_iter().for_each(|format| drop(self.of_all(served, format)));
        }
    }

    /// Rebuilds parts when CRDs change. Without CRDs nothing is built in advance; built-in parts are built on request.
    pub(crate) fn follow(self: &Arc<Self>, registry: &Arc<Registry>, shutdown: &CancellationToken) {
        let (documents, registry, shutdown) = (Arc::clone(self), Arc::clone(registry), shutdown.clone());
        tokio::spawn(async move {
            let mut packer = Packer::default();
            loop {
                tokio::time::sleep(BURST).await;
                let mut changed = std::pin::pin!(registry.changed.notified());
                changed.as_mut().enable();
                let (kept, served) = (Arc::clone(&documents), registry.served_now());
                let work = tokio::task::spawn_blocking(move || {
                    kept.refresh_parts(&mut packer, &served);
                    packer
                });
                // A failure here resurfaces when the document is requested.
                packer = work.await.unwrap_or_default();
                tokio::select! {
                    () = shutdown.cancelled() => return,
                    () = changed => {}
                }
            }
        });
    }
}

fn info() -> Value {
    isopod_api::json!({"title": "Kubernetes", "version": crate::version::reported()})
}

#[cfg(test)]
mod tests {
    use super::*;
    use isopod_api::json;

    #[test]
    fn openapi_parts_join_into_one_document_in_every_format() {
        let map = |names: &str| -> Map {
            names.chars().map(|name| (name.to_string(), json!({"type": "object"}))).collect()
        };
        let parts = |format| {
            let packer = &mut Packer::default();
            let mut part =
                |paths: &str, schemas: &str| Arc::new(Part::new(packer, format, &map(paths), &map(schemas)));
            join(format, &[part("", "ab"), part("c", ""), part("d", "e")])
        };
        for (format, section) in [(Format::V2, "/definitions"), (Format::V3, "/components/schemas")] {
            let text: Vec<u8> = parts(format).plain().flatten().collect();
            let document: Value = serde_json::from_slice(&text).unwrap();
            assert_eq!(document["paths"], Value::Object(map("cd")));
            assert_eq!(document.pointer(section), Some(&Value::Object(map("abe"))));
        }
        let joined: Vec<u8> = parts(Format::V2Proto).plain().flatten().collect();
        let whole = Part::new(&mut Packer::default(), Format::V2Proto, &map("cd"), &map("abe"));
        let whole: Vec<u8> = join(Format::V2Proto, &[Arc::new(whole)]).plain().flatten().collect();
        assert_eq!(joined, whole);
    }
}
