//! Writes the objects of namespaces to a file, and reads those of one from it.
//!
//! The snapshot has them too, but encrypted and in the versions that are stored, which only an API server can read.

use std::collections::HashSet;
use std::fs::File;
use std::io::{BufRead, BufWriter, Write};
use std::path::Path;

use anyhow::{Context, Result};
use isopod_api::Value;
use isopod_api::names::url_segment;
use isopod_api::view::View;
use isopod_api::view::apiregistration::APIService;
use isopod_api::view::meta::{
    APIGroupList, APIResource, APIResourceList, ListMeta, ObjectMeta, PartialObjectMetadata,
};
use isopod_cli::output::format_error;
use isopod_client::api_error::has_code;
use serde::{Deserialize, Serialize};

use crate::wait;

/// Objects in one response.
const PAGE: usize = 500;

/// A line of the file.
#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct Line {
    /// The plural of its resource.
    pub(crate) resource: String,
    pub(crate) object: Value,
}

/// A string of a format that has no view; empty if absent.
pub(crate) fn text(value: &Value) -> &str {
    value.as_str().unwrap_or_default()
}

/// A list of a format that has no view; empty if absent.
pub(crate) fn items(value: &Value) -> &[Value] {
    value.as_array().map_or(&[], Vec::as_slice)
}

/// The type and metadata of an object of any kind.
pub(crate) fn header(object: &Value) -> &PartialObjectMetadata {
    object.view()
}

/// The path of a resource in one namespace, or in all.
pub(crate) fn collection(api_version: &str, namespace: Option<&str>, resource: &str) -> String {
    let root = if api_version.contains('/') { "apis" } else { "api" };
    let namespace = namespace.map(|name| format!("namespaces/{}/", url_segment(name))).unwrap_or_default();
    format!("/{root}/{api_version}/{namespace}{resource}")
}

/// Sends a request with a body of this media type, unless that is null.
pub(crate) fn request(
    api: &isopod_client::Client,
    method: &str,
    path: &str,
    body: &Value,
) -> Result<Value, kube::Error> {
    let media = if method == "PATCH" { "application/merge-patch+json" } else { "application/json" };
    let body = if body.is_null() { Vec::new() } else { body.to_string().into_bytes() };
    let request = http::Request::builder().method(method).uri(path).header("content-type", media).body(body);
    wait(api.request(request.map_err(kube::Error::HttpError)?))
}

/// The object at a path, unless there is none.
pub(crate) fn get(api: &isopod_client::Client, path: &str) -> Result<Option<Value>> {
    match request(api, "GET", path, &Value::Null) {
        Err(error) if has_code(&error, 404) => Ok(None),
        found => Ok(Some(found.with_context(|| format!("failed to get {path}"))?)),
    }
}

/// Returns the custom resources that could not be listed, as when a conversion webhook is down. They do not fail a backup
/// of the whole cluster, whose snapshot has them.
pub(crate) fn write(
    api: &isopod_client::Client,
    namespace: Option<&str>,
    path: &Path,
) -> Result<Vec<String>> {
    let mut unlisted = Vec::new();
    let mut file = BufWriter::new(File::create(path)?);
    let mut add = |resource: &str, object: Value| -> Result<()> {
        serde_json::to_writer(&mut file, &Line { resource: resource.to_owned(), object })?;
        Ok(file.write_all(b"\n")?)
    };
    let selector = namespace.map(|name| format!("fieldSelector=metadata.name%3D{name}&")).unwrap_or_default();
    list(api, &format!("/api/v1/namespaces?{selector}"), ("v1", "Namespace"), &mut |object| {
        add("namespaces", object)
    })?;
    for (api_version, resource) in resources(api)? {
        let path = format!("{}?", collection(&api_version, namespace, resource.name()));
        match list(api, &path, (&api_version, resource.kind()), &mut |object| add(resource.name(), object)) {
            Err(error) if matches!(error.downcast_ref(), Some(kube::Error::Api(_))) => {
                let is_aggregated = is_aggregated(api, &api_version)?;
                if !is_aggregated && (namespace.is_some() || !api_version.contains('.')) {
                    return Err(error);
                }
                eprintln!("warning: {}", format_error(&error));
                unlisted.extend((!is_aggregated).then(|| resource.name().to_owned()));
            }
            listed => listed?,
        }
    }
    file.flush()?;
    Ok(unlisted)
}

/// Whether another server has this API, and its objects.
pub(crate) fn is_aggregated(api: &isopod_client::Client, api_version: &str) -> Result<bool> {
    let (group, version) = api_version.rsplit_once('/').unwrap_or(("", api_version));
    let service = get(api, &format!("/apis/apiregistration.k8s.io/v1/apiservices/{version}.{group}"))?;
    Ok(service.is_some_and(|service| APIService::of(&service).spec().service().is_set()))
}

/// The namespaced resources that can be restored.
fn resources(api: &isopod_client::Client) -> Result<Vec<(String, APIResource)>> {
    let stored = stored_resources(api, Unavailable::Skip)?;
    Ok(stored.into_iter().filter(|(_, resource)| resource.namespaced()).collect())
}

/// What to do about an aggregated API that does not answer.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Unavailable {
    /// Warn, and go on without its objects.
    Skip,
    Fail,
}

impl Unavailable {
    /// Whether to go on after this error of an API.
    pub(crate) fn skips(
        self,
        api: &isopod_client::Client,
        api_version: &str,
        error: &anyhow::Error,
    ) -> Result<bool> {
        if !is_aggregated(api, api_version)? {
            return Ok(false);
        }
        let error = format_error(error);
        anyhow::ensure!(self == Self::Skip, "{error}; repair or delete the APIService of {api_version}");
        eprintln!("warning: {error}");
        Ok(true)
    }
}

/// The resources that can be created and listed, except events, each in its preferred version.
pub(crate) fn stored_resources(
    api: &isopod_client::Client,
    unavailable: Unavailable,
) -> Result<Vec<(String, APIResource)>> {
    let mut versions = vec!["v1".to_owned()];
    let groups = request(api, "GET", "/apis", &Value::Null).context("failed to list the API groups")?;
    for group in APIGroupList::of(&groups).groups() {
        let all = group.preferred_version().if_set().into_iter().chain(group.versions());
        versions.extend(all.map(|version| version.group_version().to_owned()));
    }
    versions.dedup();
    let (mut found, mut seen) = (Vec::new(), HashSet::new());
    for version in versions {
        let root = if version.contains('/') { "apis" } else { "api" };
        let list = request(api, "GET", &format!("/{root}/{version}"), &Value::Null);
        let list = match list.with_context(|| format!("failed to list the resources of {version}")) {
            Err(error) if unavailable.skips(api, &version, &error)? => continue,
            list => list?,
        };
        let group = version.rsplit_once('/').unwrap_or_default().0.to_owned();
        for resource in APIResourceList::of(&list).resources() {
            let has_verbs = ["list", "create"].iter().all(|verb| resource.verbs().contains(verb));
            let is_event = resource.name() == "events" && ["", "events.k8s.io"].contains(&group.as_str());
            if has_verbs && !is_event && seen.insert((group.clone(), resource.name().to_owned())) {
                found.push((version.clone(), resource.clone()));
            }
        }
    }
    Ok(found)
}

/// The API groups and kinds of those resources.
pub(crate) fn namespaced_kinds(api: &isopod_client::Client) -> Result<HashSet<(String, String)>> {
    let kind = |(version, resource): (String, APIResource)| {
        (version.rsplit_once('/').unwrap_or_default().0.to_owned(), resource.kind().to_owned())
    };
    Ok(resources(api)?.into_iter().map(kind).collect())
}

/// `path` ends in `?` or `&`.
pub(crate) fn list(
    api: &isopod_client::Client,
    path: &str,
    (api_version, kind): (&str, &str),
    each: &mut dyn FnMut(Value) -> Result<()>,
) -> Result<()> {
    let mut token = String::new();
    loop {
        let page = request(api, "GET", &format!("{path}limit={PAGE}&continue={token}"), &Value::Null);
        let mut page = page.with_context(|| format!("failed to list {kind} objects"))?;
        for mut object in page["items"].as_array_mut().map(std::mem::take).unwrap_or_default() {
            PartialObjectMetadata::of_mut(&mut object)
                .set(PartialObjectMetadata::API_VERSION, api_version)
                .set(PartialObjectMetadata::KIND, kind);
            each(object)?;
        }
        token = isopod_api::names::url_encode(page["metadata"].view::<ListMeta>().continue_());
        if token.is_empty() {
            return Ok(());
        }
    }
}

/// The Namespace of this name, if the file has it, and its objects.
pub(crate) fn read(file: &[u8], namespace: &str) -> Result<(Option<Value>, Vec<Line>)> {
    let (mut own, mut lines) = (None, Vec::new());
    for line in file.lines() {
        let line: Line = serde_json::from_str(&line?)?;
        let metadata = line.object.metadata();
        if metadata.namespace() == namespace {
            lines.push(line);
        } else if !metadata.has(ObjectMeta::NAMESPACE) && metadata.name() == namespace {
            own = Some(line.object);
        }
    }
    Ok((own, lines))
}
