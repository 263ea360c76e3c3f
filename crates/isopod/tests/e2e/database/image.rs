//! Debian's PostgreSQL as an image.

use crate::images::with_libraries;
use anyhow::Result;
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
    fs::create_dir_all(&cache)?;
    let packages = "postgresql-15 postgresql-client-15 libpq5 libicu72 libxml2 libldap-2.5-0 libsasl2-2 \
                    libgssapi-krb5-2 libkrb5-3 libk5crypto3 libkrb5support0 libkeyutils1 libcom-err2 libssl3 \
                    libpam0g libaudit1 libcap-ng0 libsystemd0 libcap2 libgcrypt20 libgpg-error0 liblz4-1 liblzma5 \
                    libzstd1 zlib1g libreadline8 libtinfo6 libselinux1 libpcre2-8-0 libstdc++6 libgcc-s1 \
                    libgnutls30 libnettle8 libhogweed6 libgmp10 libidn2-0 libunistring2 libp11-kit0 libffi8 libtasn1-6";
    let packages: Vec<&str> = packages.split_whitespace().collect();
    let packages = Packages::unpack(&cache, "postgresql", &packages)?;
    let root = packages.root();
    let programs = ["postgres", "initdb", "psql", "pg_dump", "pg_isready", "pgbench", "pg_amcheck"]
        .map(|name| format!("usr/lib/postgresql/15/bin/{name}"));
    let mut image = busybox("test.local/postgres:1")?.file("/start", START, 0o755);
    for program in &programs {
        image = image.copy(&root.join(program), &format!("/{program}"))?;
    }
    for library in ["amcheck.so", "dict_snowball.so", "plpgsql.so"] {
        let path = format!("usr/lib/postgresql/15/lib/{library}");
        image = image.copy(&root.join(&path), &format!("/{path}"))?;
    }
    let mut left = vec![root.join("usr/share/postgresql/15")];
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
    image.env =
        vec!["PATH=/usr/lib/postgresql/15/bin:/bin".into(), "PGHOST=/tmp".into(), "PGUSER=postgres".into()];
    image.write(directory)
}
