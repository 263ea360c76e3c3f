//! Whether a server of an HA cluster may restart.

use crate::upgrade::health::{Limits, LocalNode};
use anyhow::{Result, ensure};
use isopod_cli::wait::{in_time, poll};
use isopod_membership::members::{self, MemberState};
use std::time::Duration;

/// The etcd members; none unless the node is a server of an HA cluster.
pub(super) async fn members(node: &LocalNode) -> Result<Vec<MemberState>> {
    if !isopod_membership::settings_path(&node.data_dir).exists() {
        return Ok(Vec::new());
    }
    Ok(members::list(&node.data_dir).await?)
}

/// Fails if the cluster would lose quorum without `server`. One or two members always do, and need only be healthy.
fn check_spare(members: &[MemberState], server: &str) -> Result<()> {
    let voters: Vec<&MemberState> = members.iter().filter(|member| !member.is_learner).collect();
    if !voters.iter().any(|member| member.name == server && member.is_healthy()) {
        return Ok(());
    }
    let down: Vec<String> =
        voters.iter().filter(|member| !member.is_healthy()).map(|member| member.label()).collect();
    ensure!(
        down.is_empty() || voters.len() - down.len() - 1 > voters.len() / 2,
        "restarting {server} would lose quorum while {} is down",
        down.join(" and ")
    );
    Ok(())
}

/// Waits until `server` can restart without loss of quorum.
pub(super) async fn wait_until_spare(node: &LocalNode, server: &str, limits: Limits) -> Result<()> {
    let check = || async { check_spare(&members(node).await?, server) };
    wait(limits.timeout, check, |why| eprintln!("waiting: {why:#}")).await
}

/// Repeats `check` until it passes, and reports its first failure.
async fn wait<F: Future<Output = Result<()>>>(
    limit: Duration,
    check: impl Fn() -> F,
    report: impl FnOnce(anyhow::Error),
) -> Result<()> {
    let Err(why) = in_time(check()).await else { return Ok(()) };
    report(why);
    poll(limit, check).await
}

#[cfg(test)]
mod tests {
    use super::*;
    use isopod_membership::members::Health;

    /// A letter is a member: a capital one is down, and `l` is a learner.
    #[test]
    fn a_restart_keeps_quorum() {
        for (cluster, spare) in [
            ("", true),
            ("a", true),
            ("ab", true),
            ("aB", false),
            ("abc", true),
            ("abC", false),
            ("abCl", false),
            ("abcL", true),
            ("Abc", true),
            ("abcD", false),
            ("abcdE", true),
            ("abcDE", false),
        ] {
            let member = |letter: char| MemberState {
                id: letter.into(),
                name: letter.to_ascii_lowercase().to_string(),
                address: String::new(),
                is_learner: letter.eq_ignore_ascii_case(&'l'),
                health: if letter.is_ascii_lowercase() { Health::Follower } else { Health::Unreachable },
            };
            let members: Vec<MemberState> = cluster.chars().map(member).collect();
            assert_eq!(check_spare(&members, "a").is_ok(), spare, "{cluster}");
        }
    }

    #[tokio::test(start_paused = true)]
    async fn the_reason_for_a_wait_is_reported_before_the_wait_ends() {
        let reason = std::cell::RefCell::new(String::new());
        let check = || async {
            ensure!(!reason.borrow().is_empty(), "b is down");
            Ok(())
        };
        wait(Duration::from_secs(60), check, |why| *reason.borrow_mut() = why.to_string()).await.unwrap();
        assert_eq!(reason.into_inner(), "b is down");
    }
}
