//! Waits for CustomResourceDefinitions (CRDs).

use anyhow::Result;
use std::time::Duration;

/// Waits until all CRDs are established. `kubectl` runs the words that it is given.
///
/// As with upstream, a CRD's conditions are null for a moment after its creation, which makes `kubectl wait` fail at once.
pub fn await_crds<T>(mut kubectl: impl FnMut(&[&str]) -> Result<T>) -> Result<()> {
    let wait = ["wait", "crd", "--all", "--for=condition=Established", "--timeout=60s"];
    crate::until("the CRDs are established", Duration::from_secs(300), || kubectl(&wait)).map(drop)
}
