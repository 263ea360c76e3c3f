//! The store's line of `isopod status`: its size, its quota and the NOSPACE alarm.

use crate::admin::text_of;
use anyhow::Result;

/// Prints the line; returns false while the store rejects writes for lack of space.
pub(crate) async fn print(client: &kube::Client) -> Result<bool> {
    let (metrics, check) = (text_of(client, "/metrics").await?, text_of(client, "/readyz/etcd-space").await?);
    let alarm = alarm(&check);
    println!("store       {}", describe(&metrics, alarm));
    Ok(alarm.is_none())
}

/// Why the check failed. A server that does not have the check answers 404, which is no alarm.
fn alarm(check: &str) -> Option<&str> {
    check.trim().strip_prefix("internal server error: ")
}

fn describe(metrics: &str, alarm: Option<&str>) -> String {
    let mebibytes = |name: &str| {
        let bytes: f64 =
            metrics.lines().find_map(|line| line.strip_prefix(name)?.strip_prefix(' ')?.parse().ok())?;
        Some(bytes / f64::from(1 << 20))
    };
    let sizes = || {
        let live = mebibytes("isopod_etcd_live_size_bytes")?;
        let quota = mebibytes("etcd_server_quota_backend_bytes")?;
        let history = (mebibytes("etcd_mvcc_db_total_size_in_bytes")? - live).max(0.0);
        Some(format!("{live:.1} of {quota:.0} MiB, {history:.1} MiB of history"))
    };
    // An external etcd has its own metrics endpoint.
    let sizes = sizes().unwrap_or_else(|| "size not reported".to_owned());
    match alarm {
        None => sizes,
        Some(alarm) => format!("{sizes}; FULL: {alarm}"),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_line_shows_size_quota_and_alarm() {
        let metrics = "# TYPE isopod_etcd_live_size_bytes gauge\nisopod_etcd_live_size_bytes 1572864\n\
                       etcd_server_quota_backend_bytes 2147483648\netcd_mvcc_db_total_size_in_bytes 2097152\n";
        assert_eq!(describe(metrics, alarm("ok")), "1.5 of 2048 MiB, 0.5 MiB of history");
        assert_eq!(alarm("404 page not found\n"), None);
        let failed = alarm("internal server error: memberID:1 alarm:NOSPACE\n");
        assert_eq!(describe("", failed), "size not reported; FULL: memberID:1 alarm:NOSPACE");
    }
}
