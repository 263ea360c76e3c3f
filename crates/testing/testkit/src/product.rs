//! Locates the isopod binary to test or benchmark.

use std::path::{Path, PathBuf};
use std::sync::LazyLock;

/// The binary `built` with the test, unless `ISOPOD` gives the full path of another, such as the packaged one.
pub fn product(built: &'static str) -> &'static Path {
    static NAMED: LazyLock<Option<PathBuf>> = LazyLock::new(|| std::env::var_os("ISOPOD").map(PathBuf::from));
    NAMED.as_deref().unwrap_or(Path::new(built))
}
