//! The SBOM of a release is valid for the SPDX project's own validator.

use crate::release::{package, shell, source};
use anyhow::{Result, ensure};

#[test]
fn the_sbom_is_valid_spdx() -> Result<()> {
    let validator = source().join("target/tools/spdx/bin/pyspdxtools");
    ensure!(validator.exists(), "{} is missing: run scripts/install-deps compat", validator.display());
    let directory = tempfile::tempdir()?;
    package(directory.path())?;
    let validate = format!("'{}' --infile out/isopod-linux-arm64.spdx.json", validator.display());
    shell(directory.path(), &validate).map(drop)
}
