//! A document as a tree of nodes with line numbers, with aliases expanded and merge keys applied.

use super::Error;
use super::lookalike::Lookalikes;
use super::scalar::{Scalar, resolve, tagged};
use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use granit_parser::{Event, Marker, Parser, ScalarStyle, ScanError, Tag};
use std::borrow::Cow;
use std::collections::HashMap;

/// Maximum nesting depth of lists and mappings, more than twice that of any Kubernetes object.
const NESTING_MAX: usize = 255;

/// Limit on what anchors and aliases may copy, since a few can expand beyond any memory. Each node counts as
/// [`NODE_BYTES`] plus its text.
const COPIED_BYTES_MAX: usize = 16 << 20;
const NODE_BYTES: usize = 64;

#[derive(Clone, Debug)]
pub(super) struct Node {
    /// The 1-based line where it starts.
    pub(super) line: usize,
    pub(super) data: Data,
}

#[derive(Clone, Debug)]
pub(super) enum Data {
    Scalar {
        text: String,
        /// Without quotes and tag.
        plain: bool,
        scalar: Scalar,
    },
    List(Vec<Node>),
    Map(Vec<Entry>),
}

#[derive(Clone, Debug)]
pub(super) struct Entry {
    pub(super) key: Node,
    pub(super) value: Node,
    /// It comes from a merge key, so that another entry may have the same key.
    pub(super) merged: bool,
}

/// The first document of a text.
pub(super) struct First {
    pub(super) root: Node,
    /// The line where another document begins that is not empty.
    pub(super) next: Option<usize>,
    pub(super) lookalikes: Lookalikes,
}

/// Parses the first document. Errors in later ones are ignored.
pub(super) fn parse(text: &str) -> Result<First, Error> {
    let options = granit_parser::options! {
        emit_comments: false,
        flow_nesting_limit: NESTING_MAX,
        block_nesting_limit: NESTING_MAX,
    };
    // Concatenated files have a BOM in the middle, which upstream skips at the start of a line.
    let text = &*match text.contains("\n\u{FEFF}") {
        true => Cow::Owned(text.replace("\n\u{FEFF}", "\n")),
        false => Cow::Borrowed(text),
    };
    let mut parser = Parser::new_from_str_with_options(text, options);
    let mut builder = Builder::default();
    let mut lookalikes = Lookalikes::default();
    let mut root = None;
    let mut end = Marker::new(0, 1, 0).with_byte_offset(Some(0));
    while let Some(event) = parser.next_event() {
        let (event, span) = event.map_err(|error| syntax(&error, text, &end, &mut lookalikes))?;
        if let (Event::Scalar(_, ScalarStyle::Plain, ..), Some(written)) = (&event, span.slice(text)) {
            lookalikes.scalar(written, &span.start, builder.wants_key());
        }
        // A scalar root may be followed by text that makes the document invalid.
        if root.is_some() && matches!(event, Event::DocumentEnd | Event::StreamEnd) {
            break;
        }
        end = span.end;
        root = builder.take(event, span.start.line())?.or(root);
    }
    let root = root.unwrap_or_else(|| Node::null(1));
    Ok(First { root, next: next_document(parser), lookalikes })
}

/// The parser's error, with a lookalike character as its cause if there is one. Parsing succeeded up to `end`.
fn syntax(error: &ScanError, text: &str, end: &Marker, lookalikes: &mut Lookalikes) -> Error {
    let (line, why) = (error.marker().line(), error.info());
    let from = end.byte_offset().unwrap_or_default();
    let to = error.marker().byte_offset().unwrap_or(from).max(from);
    // If the next line would continue a scalar, the error is attributed to that scalar.
    let blamed =
        text.get(to..).unwrap_or_default().split_inclusive('\n').take(2).map(str::len).sum::<usize>();
    lookalikes.rest(text.get(from..to + blamed).unwrap_or_default(), end);
    Error::new(line, why).with_cause(lookalikes.cause(Some(line)))
}

/// The line where the next non-empty document starts.
fn next_document<'a>(
    mut events: impl Iterator<Item = Result<(Event<'a>, granit_parser::Span), ScanError>>,
) -> Option<usize> {
    events.find_map(|event| match event {
        Ok((Event::DocumentStart(..) | Event::DocumentEnd | Event::StreamEnd, _)) => None,
        Ok((Event::Scalar(text, ScalarStyle::Plain, ..), _)) if matches!(&*text, "" | "~") => None,
        Ok((_, span)) => Some(span.start.line()),
        Err(error) => Some(error.marker().line()),
    })
}

/// A list or mapping that is still being parsed. A mapping's keys and values alternate.
struct Open {
    line: usize,
    mapping: bool,
    anchor: usize,
    nodes: Vec<Node>,
}

impl Node {
    fn null(line: usize) -> Self {
        Node { line, data: Data::Scalar { text: String::new(), plain: true, scalar: Scalar::Null } }
    }
}

#[derive(Default)]
struct Builder {
    open: Vec<Open>,
    anchors: HashMap<usize, Node>,
    copied_bytes: usize,
}

impl Builder {
    /// Whether what comes next is a key.
    fn wants_key(&self) -> bool {
        self.open.last().is_some_and(|open| open.mapping && open.nodes.len().is_multiple_of(2))
    }

    /// Consumes an event. Returns the tree after the document's last event.
    fn take(&mut self, event: Event<'_>, line: usize) -> Result<Option<Node>, Error> {
        let (anchor, node) = match event {
            Event::Scalar(text, style, anchor, tag) => {
                (anchor, scalar(line, text.into_owned(), style == ScalarStyle::Plain, tag.as_deref())?)
            }
            Event::Alias(anchor) => {
                let target = self.anchors.get(&anchor);
                let target = target.ok_or_else(|| Error::new(line, "an anchor's value contains itself"))?;
                let copy = copy(target, self.open.len(), &mut self.copied_bytes)?;
                (0, Node { line, ..copy })
            }
            Event::SequenceStart(_, anchor, _) | Event::MappingStart(_, anchor, _) => {
                if self.open.len() >= NESTING_MAX {
                    return Err(too_deep(line));
                }
                let mapping = matches!(event, Event::MappingStart(..));
                self.open.push(Open { line, mapping, anchor, nodes: Vec::new() });
                return Ok(None);
            }
            Event::SequenceEnd | Event::MappingEnd => {
                let Some(Open { line, anchor, nodes, .. }) = self.open.pop() else { return Ok(None) };
                let data = match event {
                    Event::SequenceEnd => Data::List(nodes),
                    _ => Data::Map(entries(nodes)?),
                };
                (anchor, Node { line, data })
            }
            Event::StreamEnd => return Ok(Some(Node::null(line))),
            _ => return Ok(None),
        };
        if anchor != 0 {
            let kept = copy(&node, self.open.len(), &mut self.copied_bytes)?;
            self.anchors.insert(anchor, kept);
        }
        match self.open.last_mut() {
            Some(open) => {
                open.nodes.push(node);
                Ok(None)
            }
            None => Ok(Some(node)),
        }
    }
}

fn too_deep(line: usize) -> Error {
    Error::new(line, format!("more than {NESTING_MAX} lists and mappings are nested"))
}

fn scalar(line: usize, mut text: String, plain: bool, tag: Option<&Tag>) -> Result<Node, Error> {
    let scalar = match tag {
        None if plain => resolve(&text),
        None => Scalar::Text,
        Some(tag) => {
            let name = tag.suffix_in_namespace("tag:yaml.org,2002:").unwrap_or_default();
            let none = || Error::new(line, format!("{text:?} is no !!{name}"));
            if name == "binary" {
                let bytes = STANDARD.decode(text.replace(['\n', ' '], "")).map_err(|_| none())?;
                text = String::from_utf8_lossy(&bytes).into_owned();
                Scalar::Text
            } else {
                tagged(&name, &text).ok_or_else(none)?
            }
        }
    };
    Ok(Node { line, data: Data::Scalar { text, plain: plain && tag.is_none(), scalar } })
}

/// Pairs alternating keys and values. A merge key is expanded in place: as in upstream, it overrides earlier entries.
fn entries(nodes: Vec<Node>) -> Result<Vec<Entry>, Error> {
    let mut entries = Vec::with_capacity(nodes.len() / 2);
    let mut nodes = nodes.into_iter();
    while let (Some(key), Some(value)) = (nodes.next(), nodes.next()) {
        match &key.data {
            Data::Scalar { text, plain: true, .. } if text == "<<" => merge(value, &mut entries)?,
            Data::Scalar { .. } => entries.push(Entry { key, value, merged: false }),
            _ => return Err(Error::new(key.line, "a list or a mapping cannot be a key")),
        }
    }
    Ok(entries)
}

fn merge(value: Node, entries: &mut Vec<Entry>) -> Result<(), Error> {
    let mappings = match value.data {
        // The first of several wins.
        Data::List(mappings) => mappings.into_iter().rev().collect(),
        _ => vec![value],
    };
    for mapping in mappings {
        let Data::Map(merged) = mapping.data else {
            return Err(Error::new(
                mapping.line,
                "<< merges a mapping or a list of mappings, and this is neither",
            ));
        };
        entries.extend(merged.into_iter().map(|entry| Entry { merged: true, ..entry }));
    }
    Ok(())
}

/// Copies a tree to a place `depth` levels down.
fn copy(node: &Node, depth: usize, copied_bytes: &mut usize) -> Result<Node, Error> {
    weigh(node, depth, copied_bytes)?;
    Ok(node.clone())
}

fn weigh(node: &Node, depth: usize, bytes: &mut usize) -> Result<(), Error> {
    *bytes += NODE_BYTES;
    if let Data::Scalar { text, .. } = &node.data {
        *bytes += text.len();
    }
    if *bytes > COPIED_BYTES_MAX {
        return Err(Error::new(node.line, "document contains excessive aliasing"));
    }
    if depth > NESTING_MAX {
        return Err(too_deep(node.line));
    }
    match &node.data {
        Data::Scalar { .. } => Ok(()),
        Data::List(items) => items.iter().try_for_each(|item| weigh(item, depth + 1, bytes)),
        Data::Map(entries) => entries.iter().try_for_each(|entry| {
            weigh(&entry.key, depth + 1, bytes)?;
            weigh(&entry.value, depth + 1, bytes)
        }),
    }
}
