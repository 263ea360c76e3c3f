//! local-snapshot
