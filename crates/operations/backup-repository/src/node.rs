//! Converts between the items of a transfer and the nodes of restic's trees.

use std::ffi::OsStr;
use std::io;
use std::path::PathBuf;

use isopod_dir_tree::copy::{Entry, Kind, Metadata, invalid, is_portable_xattr};
use isopod_dir_tree::transfer::{Item, Time, Version};
use jiff::Timestamp;
use rustic_core::repofile::{Node, NodeType};

/// Go's `fs.FileMode`.
const DIRECTORY: u32 = 1 << 31;
const SYMLINK: u32 = 1 << 27;
const PIPE: u32 = 1 << 25;
const CHARACTER_DEVICE: u32 = 1 << 26 | 1 << 21;
/// Setuid, setgid and sticky, in Linux and in Go.
const SPECIAL_BITS: [(u32, u32); 3] = [(0o4000, 1 << 23), (0o2000, 1 << 22), (0o1000, 1 << 20)];
/// The years 1 to 9998, in which restic can write a time in any zone.
const SECONDS: (i64, i64) = (-62_135_510_400, 253_370_764_799);
/// Precedes the name of an extended attribute that is not UTF-8, in which each character then stands for one byte.
const BYTES_PREFIX: &str = "user.isopod-latin1.";

/// The node of an item, whose last path component is `name`.
pub(crate) fn from_item(item: &Item, name: &OsStr) -> io::Result<Node> {
    let Item { entry: Entry { kind, metadata, .. }, version, .. } = item;
    let (node_type, type_bits) = match kind {
        Kind::Directory => (NodeType::Dir, DIRECTORY),
        Kind::File { .. } => (NodeType::File, 0),
        Kind::Symlink { target } => (NodeType::from_link(target), SYMLINK),
        Kind::Fifo => (NodeType::Fifo, PIPE),
        Kind::Whiteout => (NodeType::Chardev { device: 0 }, CHARACTER_DEVICE),
        Kind::HardLink { .. } => return Err(invalid("a hard link must come with its content")),
    };
    let special = SPECIAL_BITS.iter().filter(|(linux, _)| metadata.mode & linux != 0).map(|(_, go)| go);
    let modified = timestamp((metadata.modified_seconds, metadata.modified_nanos));
    // A later backup takes a file with the same ctime for unchanged.
    let unique = || Timestamp::from_nanosecond(rand::random_range(0..1 << 56)).unwrap_or_default();
    let changed = match kind {
        Kind::File { .. } => version.changed.map_or_else(unique, timestamp),
        _ => modified,
    };
    let attribute = |(name, value): &(Vec<u8>, Vec<u8>)| {
        // The library does not export this type.
        let mut attribute = serde_json::from_str(r#"{"name":"","value":null}"#).map(|empty| {
            rustic_core::repofile::Metadata { extended_attributes: vec![empty], ..Default::default() }
        })?;
        let mut attribute = attribute.extended_attributes.remove(0);
        (attribute.name, attribute.value) = (attribute_name(name), Some(value.clone()));
        io::Result::Ok(attribute)
    };
    let meta = rustic_core::repofile::Metadata {
        mode: Some(type_bits | metadata.mode & 0o777 | special.sum::<u32>()),
        mtime: Some(modified),
        atime: Some(modified),
        ctime: Some(changed),
        uid: Some(metadata.uid),
        gid: Some(metadata.gid),
        inode: version.inode,
        size: item.size(),
        links: version.links,
        extended_attributes: metadata.xattrs.iter().map(attribute).collect::<io::Result<_>>()?,
        ..Default::default()
    };
    Ok(Node::new_node(name, node_type, meta))
}

/// A directory above the root of a tree.
pub(crate) fn ancestor(name: &OsStr) -> Node {
    let meta = rustic_core::repofile::Metadata { mode: Some(DIRECTORY | 0o755), ..Default::default() };
    Node::new_node(name, NodeType::Dir, meta)
}

/// The item of a node at `path`. `None` for a socket or a device, which only restic itself stores.
pub(crate) fn to_item(node: &Node, path: PathBuf) -> Option<Item> {
    let meta = &node.meta;
    let kind = match &node.node_type {
        NodeType::Dir => Kind::Directory,
        NodeType::File => Kind::File { size: meta.size },
        link @ NodeType::Symlink { .. } => Kind::Symlink { target: link.to_link().to_owned() },
        NodeType::Fifo => Kind::Fifo,
        NodeType::Chardev { device: 0 } => Kind::Whiteout,
        NodeType::Chardev { .. } | NodeType::Dev { .. } | NodeType::Socket => return None,
    };
    let mode = meta.mode.unwrap_or_default();
    let special = SPECIAL_BITS.iter().filter(|(_, go)| mode & go != 0).map(|(linux, _)| linux);
    let (modified_seconds, modified_nanos) = meta.mtime.map(time).unwrap_or_default();
    let attributes = meta.extended_attributes.iter();
    let xattrs = attributes.map(|xattr| (xattr_name(&xattr.name), xattr.value.clone().unwrap_or_default()));
    let metadata = Metadata {
        mode: mode & 0o777 | special.sum::<u32>(),
        uid: meta.uid.unwrap_or_default(),
        gid: meta.gid.unwrap_or_default(),
        modified_seconds,
        modified_nanos,
        xattrs: xattrs.filter(|(name, _)| is_portable_xattr(name)).collect(),
    };
    let mut item = Item::of(Entry { path, kind, metadata });
    if node.is_file() {
        item.version = Version { inode: meta.inode, links: meta.links, changed: meta.ctime.map(time) };
    }
    Some(item)
}

fn timestamp((seconds, nanos): Time) -> Timestamp {
    Timestamp::new(seconds.clamp(SECONDS.0, SECONDS.1), nanos.min(999_999_999).cast_signed())
        .unwrap_or_default()
}

fn time(timestamp: Timestamp) -> Time {
    let nanos = timestamp.as_nanosecond();
    (nanos.div_euclid(1_000_000_000) as i64, nanos.rem_euclid(1_000_000_000) as u32)
}

fn attribute_name(name: &[u8]) -> String {
    match str::from_utf8(name) {
        Ok(text) if !text.starts_with(BYTES_PREFIX) => text.to_owned(),
        _ => BYTES_PREFIX.chars().chain(name.iter().copied().map(char::from)).collect(),
    }
}

fn xattr_name(name: &str) -> Vec<u8> {
    match name.strip_prefix(BYTES_PREFIX) {
        Some(bytes) => bytes.chars().map(|byte| byte as u8).collect(),
        None => name.into(),
    }
}
