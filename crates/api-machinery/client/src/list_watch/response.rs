//! Parses the API server's responses: a page of a list, and the lines of an open watch.

use std::pin::Pin;
use std::time::Duration;

use futures::{AsyncBufRead, AsyncBufReadExt};
use isopod_api::codec::outline;
use isopod_api::shared::{MARKER, SharedQueue};
use kube::core::Status;
use serde::Deserialize;
use serde_json::value::RawValue;
use tokio::time::Instant;

use super::{Document, Error, Event, GRACE, SILENCE_MAX};

/// An open watch.
pub(super) struct Open {
    /// The last resource version received.
    pub(super) version: String,
    pub(super) lines: Pin<Box<dyn AsyncBufRead + Send>>,
    pub(super) handover: SharedQueue,
    /// The incomplete next line.
    pub(super) line: Vec<u8>,
    pub(super) opened: Instant,
    /// When the last line arrived.
    pub(super) heard: Instant,
}

impl Open {
    pub(super) fn deadline(&self, timeout: Duration) -> Instant {
        (self.opened + timeout + GRACE).min(self.heard + SILENCE_MAX)
    }

    /// Reads up to the end of a line; false at the end of the watch.
    pub(super) async fn read(&mut self) -> Result<bool, Error> {
        let read = self.lines.read_until(b'\n', &mut self.line).await;
        read.map_err(|error| Box::new(kube::Error::ReadEvents(error)))?;
        // A line cut off by a broken connection is sent again.
        Ok(self.line.ends_with(b"\n"))
    }

    /// Parses a complete line, and records its resource version.
    pub(super) fn event(&mut self, line: &[u8]) -> Result<Option<Event<Document>>, Error> {
        if line == MARKER {
            let object = self.handover.pop().ok_or_else(|| malformed("watch event has no object"))?;
            self.version = object.cached.revision().to_string();
            return Ok(Some(Event::Changed(Document::shared(object))));
        }
        let line = Line::of(line)?;
        if line.kind == "ERROR" {
            let status: Status = parse(line.object)?;
            return Err(Box::new(kube::Error::Api(Box::new(status))));
        }
        let (object, version) = Document::of(line.object);
        self.version = version.filter(|version| !version.is_empty()).ok_or_else(unversioned)?;
        Ok(match line.kind.as_str() {
            "ADDED" | "MODIFIED" => Some(Event::Changed(object)),
            "DELETED" => Some(Event::Deleted(object)),
            // A bookmark carries only the resource version.
            _ => None,
        })
    }
}

#[derive(Deserialize)]
pub(super) struct ListMeta {
    #[serde(default, rename = "resourceVersion")]
    pub(super) resource_version: Option<String>,
    #[serde(default, rename = "continue")]
    pub(super) token: Option<String>,
}

#[derive(Deserialize)]
struct Page<'t> {
    metadata: ListMeta,
    #[serde(borrow, default)]
    items: Option<Vec<&'t RawValue>>,
}

/// One page of a list.
pub(super) struct ListBody {
    pub(super) metadata: ListMeta,
    pub(super) items: Vec<Document>,
}

impl ListBody {
    pub(super) fn of(text: &str, handover: &SharedQueue) -> Result<Self, Error> {
        let Page { metadata, items } = parse(text)?;
        let items = items.into_iter().flatten().map(|item| Document::of(item.get()).0);
        let shared = std::iter::from_fn(|| handover.pop()).map(Document::shared);
        Ok(Self { metadata, items: items.chain(shared).collect() })
    }
}

/// An event of a watch.
struct Line<'t> {
    kind: String,
    object: &'t str,
}

impl<'t> Line<'t> {
    fn of(line: &'t [u8]) -> Result<Self, Error> {
        let text = str::from_utf8(line).map_err(malformed)?;
        let field =
            |name| outline::field(text, name).ok_or_else(|| malformed(format!("watch event has no {name}")));
        Ok(Line { kind: parse(field("type")?)?, object: field("object")? })
    }
}

fn parse<'t, T: Deserialize<'t>>(text: &'t str) -> Result<T, Error> {
    serde_json::from_str(text).map_err(|error| Box::new(kube::Error::SerdeError(error)))
}

fn malformed(why: impl std::fmt::Display) -> Error {
    Box::new(kube::Error::SerdeError(serde::de::Error::custom(why)))
}

pub(super) fn unversioned() -> Error {
    malformed("the API server returned no resourceVersion")
}
