//! What modules do without, so that they can be run, tested and understood without it.

use super::{files, root};

/// A module, and what it does not name.
const FORBIDDEN_NAMES: [(&str, &[&str]); 3] = [
    // A member of the store runs from a seed: its clock, threads and network lie around it.
    (
        "crates/control-plane/etcd/src/member",
        &[
            "crate::engine",
            "crate::peer",
            "crate::server",
            "Instant::",
            "SystemTime",
            "std::thread",
            "tokio::net",
            "tokio::runtime",
            "tokio::spawn",
            "tokio::time",
        ],
    ),
    // Snapshots are read, written and restored where no store runs.
    ("crates/control-plane/etcd/src/snapshot", &["crate::engine", "crate::peer", "crate::server"]),
    // Members speak with each other whether or not clients are served.
    ("crates/control-plane/etcd/src/peer", &["crate::server"]),
];

#[test]
fn isolated_modules_do_not_use_forbidden_dependencies() {
    for (module, without) in FORBIDDEN_NAMES {
        let mut sources = Vec::new();
        files(&root().join(module), "rs", &mut sources);
        assert!(!sources.is_empty(), "{module} is elsewhere");
        for path in sources {
            let text = std::fs::read_to_string(&path).expect("a text");
            let named = without.iter().find(|name| text.contains(**name));
            assert!(named.is_none(), "{} names {}", path.display(), named.unwrap_or(&""));
        }
    }
}
