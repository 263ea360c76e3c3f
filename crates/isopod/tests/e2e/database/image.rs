//! Debian's PostgreSQL as an image.

use crate::images::with_libraries;
use anyhow::{Context, Result};
use isopod_testkit::{Packages, busybox};
use std::fs;
use std::path::{Path, PathBuf};

/// Makes the database at the first start. What a start that was cut off has left is no database. PostgreSQL wants its
/// directory for itself, whatever `fsGroup` has made of it, so the mode is set each time, as official images do.
const START: &str = r#"#!/bin/sh
set -e
if [ ! -d /data/pg ]; then
  rm -rf /data/new
  initdb -D /data/new -U postgres -A trust -E UTF8 --no-locale
  echo host all all all trust >> /data/new/pg_hba.conf
  mv /data/new /data/pg
fi
chmod 700 /data/pg
exec postgres -D /data/pg -k /tmp -h '*'
"#;

/// An image of the server with its tools and a shell; gives its archive.
pub(crate) fn postgres(directory: &Path) -> Result<PathBuf> {
    let cache = Path::new(env!("CARGO_TARGET_TMPDIR")).join("debian");
    // The packages with the programs have the major version in their names.
    let packages = [
        "?reverse-depends(?exact-name(postgresql))?name(^postgresql)",
        "?reverse-depends(?exact-name(postgresql-client))?name(^postgresql)",
    ];
    let packages = Packages::unpack(&cache, "postgresql", &packages)?;
    let root = packages.root();
    let version =
        fs::read_dir(root.join("usr/lib/postgresql"))?.next().context("no PostgreSQL")??.file_name();
    let version = version.display();
    let programs = ["postgres", "initdb", "psql", "pg_dump", "pg_isready", "pgbench", "pg_amcheck"]
        .map(|name| format!("usr/lib/postgresql/{version}/bin/{name}"));
    let mut image = busybox("test.local/postgres:1")?.file("/start", START, 0o755);
    for program in &programs {
        image = image.copy(&root.join(program), &format!("/{program}"))?;
    }
    for library in ["amcheck.so", "dict_snowball.so", "plpgsql.so"] {
        let path = format!("usr/lib/postgresql/{version}/lib/{library}");
        image = image.copy(&root.join(&path), &format!("/{path}"))?;
    }
    let mut left = vec![root.join(format!("usr/share/postgresql/{version}"))];
    while let Some(directory) = left.pop() {
        for entry in fs::read_dir(&directory)? {
            let path = entry?.path();
            if path.is_dir() {
                left.push(path);
            } else if path.exists() {
                let to = format!("/{}", path.strip_prefix(root)?.display());
                image = image.copy(&path, &to)?;
            }
        }
    }
    image = with_libraries(image, root, &programs.each_ref().map(String::as_str))?;
    image.entrypoint = vec!["/start".into()];
    image.cmd.clear();
    image.env = vec![
        format!("PATH=/usr/lib/postgresql/{version}/bin:/bin"),
        "PGHOST=/tmp".into(),
        "PGUSER=postgres".into(),
    ];
    image.write(directory)
}
