//! Developer tasks: `cargo xtask <task>`.

mod figures;
mod import_api;
mod import_metrics;
mod import_proto;
mod trace_functions;
mod upstream_diff;

fn main() -> anyhow::Result<()> {
    let mut args = std::env::args().skip(1);
    match args.next().as_deref() {
        Some("figures") => figures::run(args),
        Some("import-api") => import_api::run(args),
        Some("import-metrics") => import_metrics::run(args),
        Some("import-proto") => import_proto::run(args),
        Some("trace-functions") => trace_functions::run(args),
        Some("upstream-diff") => upstream_diff::run(args),
        Some(other) => {
            anyhow::bail!(
                "unknown task {other:?}; tasks: figures, import-api, import-metrics, import-proto, trace-functions, upstream-diff"
            )
        }
        None => {
            anyhow::bail!(
                "usage: cargo xtask figures|import-api|import-metrics|import-proto|trace-functions|upstream-diff …"
            )
        }
    }
}
