//! The libFuzzer entry point. `FUZZ_TARGET` selects the target. If `FUZZ_SEEDS` is set, the target's seed corpus is
//! written to that directory instead.
#![no_main]

use std::sync::LazyLock;

use libfuzzer_sys::fuzz_target;

/// Name, function, inputs to begin with.
type Target = (&'static str, fn(&[u8]), fn() -> Vec<Vec<u8>>);

fn targets() -> Vec<Target> {
    let mut targets: Vec<Target> = Vec::new();
    #[cfg(feature = "api")]
    targets.extend(isopod_api::fuzz::TARGETS);
    #[cfg(feature = "apiextensions")]
    targets.extend(isopod_apiextensions::fuzz::TARGETS);
    #[cfg(feature = "cel")]
    targets.extend(isopod_cel::fuzz::TARGETS);
    #[cfg(feature = "dns")]
    targets.extend(isopod_dns::fuzz::TARGETS);
    #[cfg(feature = "etcd")]
    targets.extend(isopod_etcd::fuzz::TARGETS);
    #[cfg(feature = "cel")]
    targets.extend(isopod_cel::go_regex::fuzz::TARGETS);
    #[cfg(feature = "http-connection")]
    targets.extend(isopod_http_connection::fuzz::TARGETS);
    #[cfg(feature = "ingress")]
    targets.extend(isopod_ingress::fuzz::TARGETS);
    #[cfg(feature = "pki")]
    targets.extend(isopod_pki::jwt::fuzz::TARGETS);
    #[cfg(feature = "kubelet")]
    targets.extend(isopod_kubelet::fuzz::TARGETS);
    #[cfg(feature = "local-cluster")]
    targets.extend(isopod_local_cluster::saved::fuzz::TARGETS);
    #[cfg(feature = "membership")]
    targets.extend(isopod_membership::fuzz::TARGETS);
    #[cfg(feature = "pki")]
    targets.extend(isopod_pki::fuzz::TARGETS);
    #[cfg(feature = "runtime")]
    targets.extend(isopod_runtime::fuzz::TARGETS);
    #[cfg(feature = "store-snapshot")]
    targets.extend(isopod_store_snapshot::fuzz::TARGETS);
    #[cfg(feature = "import")]
    targets.extend(isopod_import::sqlite::fuzz::TARGETS);
    #[cfg(feature = "streaming")]
    targets.extend(isopod_streaming::fuzz::TARGETS);
    targets
}

static TARGET: LazyLock<Target> = LazyLock::new(|| {
    let name = std::env::var("FUZZ_TARGET").unwrap_or_default();
    let Some(target) = targets().into_iter().find(|target| target.0 == name) else {
        let names: Vec<&str> = targets().iter().map(|target| target.0).collect();
        eprintln!("FUZZ_TARGET is one of {}", names.join(", "));
        std::process::exit(2);
    };
    if let Some(directory) = std::env::var_os("FUZZ_SEEDS") {
        for (number, seed) in (target.2)().into_iter().enumerate() {
            let path = std::path::Path::new(&directory).join(format!("seed-{number}"));
            std::fs::write(path, seed).expect("a directory that can be written");
        }
        std::process::exit(0);
    }
    target
});

fuzz_target!(
    init: {
        LazyLock::force(&TARGET);
    },
    |data: &[u8]| (TARGET.1)(data)
);
