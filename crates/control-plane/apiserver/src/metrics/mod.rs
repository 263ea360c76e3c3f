//! The API server's Prometheus metrics, with upstream's names, labels and buckets.
//!
//! Series whose labels name a resource or another object are plain counts that their subject owns. They take a fraction
//! of the memory of a registry's series, and are removed with their subject. [`endpoint`] writes them during a scrape.

pub(crate) mod admission;
pub(crate) mod buckets;
pub(crate) mod endpoint;
pub(crate) mod observation;
pub(crate) mod requests;

isopod_metrics::metrics! {
    target = ApiServer;
    CERTIFICATE_EXPIRATION: Histogram = Alpha(
        "apiserver_client_certificate_expiration_seconds",
        "Remaining lifetime of the client certificate of each request that has one.",
        [],
        [0.0, 1800.0, 3600.0, 7200.0, 21_600.0, 43_200.0, 86_400.0, 172_800.0, 345_600.0, 604_800.0,
            2_592_000.0, 7_776_000.0, 15_552_000.0, 31_104_000.0],
    );
    CEL_COMPILATION: Histogram =
        Beta("apiserver_cel_compilation_duration_seconds", "Time to compile the CEL rules of a CRD version.");
    CEL_EVALUATION: Histogram =
        Beta("apiserver_cel_evaluation_duration_seconds", "Time to validate a custom resource that has CEL rules.");
}
