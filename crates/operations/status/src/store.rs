//! The store's part of `isopod status`: its size, its quota and its alarms.

use crate::report::MemberStatus;
use serde::Serialize;
use std::fmt;

const DAMAGED: &str = "a file of the store is damaged and could not be repaired, so the server would not start again: \
    keep it running, read its log, and follow \"Data corruption\" in docs/etcd-backup.md";

/// The state of this server's store. An external etcd has its own metrics endpoint, so its sizes are unknown.
#[derive(Debug, Default, Serialize)]
#[serde(rename_all = "camelCase")]
pub(crate) struct StoreStatus {
    live_bytes: Option<u64>,
    /// Live data and history.
    total_bytes: Option<u64>,
    quota_bytes: Option<u64>,
    /// Each ends with its remedy.
    pub(crate) alarms: Vec<String>,
    /// Why the API server's check of the store fails.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) failure: Option<String>,
}

/// The reason in the text of a failed health check. A server that does not have the check answers 404, which is no failure.
pub(crate) fn failure_of(check: &str) -> Option<String> {
    check.trim().strip_prefix("internal server error: ").map(str::to_owned)
}

impl StoreStatus {
    /// From the texts of `/metrics` and `/readyz/etcd-space`.
    pub(crate) fn new(metrics: &str, space_check: &str) -> Self {
        let bytes = |name: &str| {
            let value: f64 =
                metrics.lines().find_map(|line| line.strip_prefix(name)?.strip_prefix(' ')?.parse().ok())?;
            Some(value as u64)
        };
        let damage = bytes("isopod_etcd_damaged").filter(|value| *value > 0);
        Self {
            live_bytes: bytes("isopod_etcd_live_size_bytes"),
            total_bytes: bytes("etcd_mvcc_db_total_size_in_bytes"),
            quota_bytes: bytes("etcd_server_quota_backend_bytes"),
            alarms: failure_of(space_check).into_iter().chain(damage.map(|_| DAMAGED.to_owned())).collect(),
            failure: None,
        }
    }

    /// Adds an alarm of the members' corruption check, in etcd's words.
    pub(crate) fn add_corruption_alarm(&mut self, alarm: &str, members: &[MemberStatus]) {
        let id = alarm.strip_prefix("memberID:").and_then(|rest| rest.split(' ').next()?.parse::<u64>().ok());
        let member = id.and_then(|id| members.iter().find(|member| member.id == format!("{id:x}")));
        let remedy = match (id, member) {
            (_, Some(MemberStatus { name, .. })) => format!(
                "the data of {name} differs from the other servers', so run `isopod member remove {name}` on another \
                 server, and then follow docs/rejoin-server.md"
            ),
            (Some(0), _) => "the servers' data differs, so compare it, remove all servers but the best with `isopod member \
                             remove`, and then follow docs/rejoin-server.md"
                .to_owned(),
            _ => "if `isopod member list` no longer has that member, run `etcdctl alarm disarm`".to_owned(),
        };
        self.alarms.push(format!("{}: {remedy}", alarm.trim()));
    }

    /// Whether live data takes more than 80% of the quota.
    pub(crate) fn is_nearly_full(&self) -> bool {
        self.live_bytes.zip(self.quota_bytes).is_some_and(|(live, quota)| quota > 0 && live > quota / 5 * 4)
    }
}

impl fmt::Display for StoreStatus {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let mebibytes = |bytes: u64| bytes as f64 / f64::from(1 << 20);
        match (self.live_bytes, self.total_bytes, self.quota_bytes) {
            (Some(live), Some(total), Some(quota)) => write!(
                f,
                "{:.1} of {:.0} MiB, {:.1} MiB of history",
                mebibytes(live),
                mebibytes(quota),
                mebibytes(total.saturating_sub(live))
            )?,
            _ => f.write_str("size not reported")?,
        }
        f.write_str(match &self.alarms[..] {
            [] if self.failure.is_some() => ", FAILED",
            [] => ", no alarms",
            alarms if alarms.iter().any(|alarm| alarm.contains("alarm:CORRUPT") || alarm == DAMAGED) => {
                ", CORRUPT"
            }
            _ => ", FULL",
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_line_shows_size_quota_and_alarm() {
        let metrics = "# TYPE isopod_etcd_live_size_bytes gauge\nisopod_etcd_live_size_bytes 1572864\n\
                       etcd_server_quota_backend_bytes 2147483648\netcd_mvcc_db_total_size_in_bytes 2097152\n";
        let store = StoreStatus::new(metrics, "ok");
        assert_eq!(store.to_string(), "1.5 of 2048 MiB, 0.5 MiB of history, no alarms");
        assert!(!store.is_nearly_full());
        assert!(StoreStatus::new(&metrics.replace("2147483648", "1600000"), "ok").is_nearly_full());
        assert!(StoreStatus::new("", "404 page not found\n").alarms.is_empty());
        let mut full = StoreStatus::new("", "internal server error: memberID:1 alarm:NOSPACE\n");
        assert_eq!(full.to_string(), "size not reported, FULL");
        assert_eq!(full.alarms, ["memberID:1 alarm:NOSPACE"]);
        full.add_corruption_alarm("memberID:0 alarm:CORRUPT ", &[]);
        assert_eq!(full.to_string(), "size not reported, CORRUPT");
        assert!(full.alarms[1].contains("remove all servers but the best"), "{}", full.alarms[1]);
    }
}
