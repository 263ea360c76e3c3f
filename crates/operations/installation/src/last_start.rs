//! The file with the command-line flags of a server's last start, with which `isopod up` brings back the same cluster.

use crate::saved_flags::SavedFlags;
use anyhow::Result;
use std::path::{Path, PathBuf};

/// The default of `--cluster-domain`.
pub const DEFAULT_CLUSTER_DOMAIN: &str = "cluster.local";

/// Where the file is.
pub fn path(data_dir: &Path) -> PathBuf {
    data_dir.join("server-flags.json")
}

/// Records the flags of a server that has started.
pub fn save(flags: &SavedFlags, data_dir: &Path) -> Result<()> {
    flags.write(&path(data_dir))
}

/// Changes the remembered flags, for a command that has replaced what they refer to.
pub fn edit(data_dir: &Path, change: impl FnOnce(&mut SavedFlags)) -> Result<()> {
    let mut flags = SavedFlags::read(&path(data_dir))?;
    change(&mut flags);
    save(&flags, data_dir)
}

/// Remembers the domain of a cluster that this server has taken over, unless that is the default.
pub fn adopt_domain(data_dir: &Path, domain: &str) -> Result<()> {
    const FLAG: &str = "cluster-domain";
    let is_default = domain == DEFAULT_CLUSTER_DOMAIN;
    edit(data_dir, |flags| {
        flags.0.remove(FLAG);
        flags.0.extend((!is_default).then(|| (FLAG.to_owned(), vec![domain.to_owned()])));
    })
}
