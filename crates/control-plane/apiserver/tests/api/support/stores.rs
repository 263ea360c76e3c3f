//! Reruns the [`any_store`](crate::any_store) tests on other stores: isopod's embedded store, a three-member cluster of
//! it, and Debian's etcd over gRPC.

use std::path::Path;
use std::process::{Command, Stdio};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use isopod_apiserver::Config;
use isopod_kv::{Store, grpc};
use isopod_testkit::Etcd;

use super::members::Members;
use super::memory_store::MemoryStore;

/// Names the store of a run: `embedded`, or the URLs of an etcd's members. Without it a store in memory is used.
const STORE: &str = "ISOPOD_TEST_STORE";
/// Name part of the tests of such a run.
const TESTS: &str = "any_store::";

/// A store without anything in it under the configuration's prefix, which is changed where the store is shared.
#[allow(clippy::disallowed_methods, reason = "a setting of the tests")]
pub async fn fresh_store(config: &mut Config) -> Arc<dyn Store> {
    match std::env::var(STORE).as_deref() {
        Err(_) => MemoryStore::new(),
        Ok("embedded") => {
            // Inside the temporary directory of the run that started this one, which is removed with it.
            let directory = tempfile::tempdir().unwrap().keep();
            let settings = isopod_etcd::Config { fsync: false, ..isopod_etcd::Config::new(directory) };
            isopod_etcd::open(settings).unwrap()
        }
        Ok(url) => {
            static NEXT: AtomicU64 = AtomicU64::new(0);
            let next = NEXT.fetch_add(1, Ordering::Relaxed);
            config.storage_prefix = format!("test-{}-{next}", std::process::id());
            // Each test begins at another member where there are several.
            let mut urls: Vec<String> = url.split(',').map(str::to_owned).collect();
            let count = urls.len();
            urls.rotate_left(next as usize % count);
            grpc::connect(&urls, None).unwrap()
        }
    }
}

/// Runs them on isopod's own store, in process.
pub fn rerun_on_embedded() {
    let directory = tempfile::tempdir().unwrap();
    rerun_on("embedded", directory.path());
}

/// Runs them on three members of isopod's own store, behind gRPC.
pub fn rerun_on_three_members() {
    let directory = tempfile::tempdir().unwrap();
    let members = Members::start(directory.path());
    rerun_on(&members.urls, directory.path());
}

/// Runs them on Debian's etcd 3.4.
pub fn rerun_on_etcd_3_4() {
    rerun_on_etcd(Path::new("/usr/bin/etcd"));
}

/// Runs them on the etcd 3.5 of a later Debian, which `scripts/install-deps` unpacks.
pub fn rerun_on_etcd_3_5() {
    let root = Path::new(env!("CARGO_MANIFEST_DIR")).join("../../..");
    rerun_on_etcd(&root.join("target/tools/etcd-3.5/usr/bin/etcd"));
}

fn rerun_on_etcd(path: &Path) {
    let directory = tempfile::tempdir().unwrap();
    let etcd = Etcd::start(path, &directory.path().join("etcd")).expect("scripts/install-deps test has run");
    rerun_on(&etcd.url, directory.path());
}

fn rerun_on(store: &str, temporary: &Path) {
    let output = Command::new(std::env::current_exe().unwrap())
        .env(STORE, store)
        .env("TMPDIR", temporary)
        .arg(TESTS)
        .stdin(Stdio::null())
        .output()
        .unwrap();
    let text = String::from_utf8_lossy(&output.stdout);
    assert!(output.status.success(), "on {store}:\n{text}\n{}", String::from_utf8_lossy(&output.stderr));
    assert!(!text.contains("running 0 tests"), "no test ran on {store}");
}
