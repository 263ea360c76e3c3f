//! Debian packages unpacked into a directory, never installed over the system.

use crate::command::run_ok;
use anyhow::{Context, Result};
use std::path::{Path, PathBuf};
use std::process::Command;

/// A directory tree made of packages.
#[derive(Debug, Clone)]
pub struct Packages {
    root: PathBuf,
}

impl Packages {
    /// Downloads and unpacks `packages` of this machine's Debian release below `cache`, with the libraries that they need
    /// and the machine lacks. Later calls reuse the tree.
    pub fn unpack(cache: &Path, name: &str, packages: &[&str]) -> Result<Self> {
        let root = cache.join(name);
        let done = cache.join(format!("{name}.done"));
        // Tests in other processes may need the same tree, or apt's lock.
        std::fs::create_dir_all(cache).context("make the cache directory")?;
        let lock = std::fs::File::create(cache.join("lock"))?;
        lock.lock().context("lock the cache directory")?;
        if std::fs::read_to_string(&done).is_ok_and(|unpacked| unpacked == packages.join(" ")) {
            return Ok(Packages { root });
        }
        let downloads = cache.join(format!("{name}.debs"));
        for outdated in [&root, &downloads].into_iter().filter(|directory| directory.exists()) {
            std::fs::remove_dir_all(outdated).context("remove an outdated tree")?;
        }
        std::fs::create_dir_all(&downloads).context("make the download directory")?;
        std::fs::create_dir_all(&root).context("make the package directory")?;
        let download = || {
            let libraries = missing_libraries(packages)?;
            run_ok(
                Command::new("apt-get")
                    .arg("download")
                    .args(packages)
                    .args(libraries)
                    .current_dir(&downloads),
            )
        };
        // An old list names versions that are gone.
        download()
            .or_else(|_| run_ok(Command::new("apt-get").args(["-qq", "update"])).and_then(|_| download()))
            .context("download Debian packages")?;
        for entry in std::fs::read_dir(&downloads).context("read the downloads")? {
            let deb = entry?.path();
            if deb.extension().is_some_and(|e| e == "deb") {
                run_ok(Command::new("dpkg").arg("-x").arg(&deb).arg(&root))?;
            }
        }
        std::fs::write(&done, packages.join(" ")).context("mark as done")?;
        Ok(Packages { root })
    }

    /// The tree.
    pub fn root(&self) -> &Path {
        &self.root
    }
}

/// The library packages that an installation of `packages` would add or upgrade. Their names differ between releases.
fn missing_libraries(packages: &[&str]) -> Result<Vec<String>> {
    let simulate = ["install", "--simulate", "--no-install-recommends"];
    let plan = run_ok(Command::new("apt-get").args(simulate).args(packages))?;
    let names = plan.lines().filter_map(|line| line.strip_prefix("Inst ")?.split(' ').next());
    // The programs run with the machine's dynamic loader, which works only with its own C library.
    Ok(names.filter(|name| name.starts_with("lib") && *name != "libc6").map(str::to_owned).collect())
}
