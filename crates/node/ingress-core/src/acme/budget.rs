//! Divides the account's orders among namespaces, so that one cannot use up the CA's rate limits for the others.
//!
//! The limits are Let's Encrypt's: 300 new orders in 3 hours, and 5 failed validations of a host in an hour. It exempts
//! renewals from the first, and so does this.

use isopod_api::fnv::fnv32a;
use jiff::{SignedDuration, Timestamp};
use serde::{Deserialize, Serialize};
use std::collections::BTreeSet;

const ORDERS_MAX: usize = 300;
const WINDOW: SignedDuration = SignedDuration::from_hours(3);
/// The orders for the same hosts, whether or not they succeed. One more is kept for a retry that a user asks for.
const REPEATS_MAX: usize = 4;
const REPEAT_WINDOW: SignedDuration = SignedDuration::from_hours(1);

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
struct Order {
    namespace: String,
    /// A hash of the CA and the hosts.
    subject: u32,
    at: Timestamp,
}

/// The recent orders, oldest first.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Budget(Vec<Order>);

/// Why an order has to wait, and until when.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Wait {
    /// When the oldest of the orders that count expires.
    pub until: Timestamp,
    /// The limit that was reached.
    pub reason: &'static str,
}

fn subject(directory: &str, hosts: &BTreeSet<String>) -> u32 {
    fnv32a(hosts.iter().fold(directory.to_owned(), |text, host| text + " " + host).as_bytes())
}

impl Budget {
    /// `None` if the namespace may order a new certificate now: it has made fewer orders than remain.
    #[must_use]
    pub fn wait(
        &self,
        namespace: &str,
        directory: &str,
        hosts: &BTreeSet<String>,
        is_users_retry: bool,
        now: Timestamp,
    ) -> Option<Wait> {
        let within = |window| self.0.iter().filter(move |order| now.duration_since(order.at) < window);
        let wait = |first: &Order, window: SignedDuration, reason| Wait {
            until: first.at.saturating_add(window).unwrap_or(now),
            reason,
        };
        let (subject, is_own) = (subject(directory, hosts), |order: &&Order| order.namespace == namespace);
        let repeats =
            Vec::from_iter(within(REPEAT_WINDOW).filter(is_own).filter(|order| order.subject == subject));
        if let Some(first) = repeats.len().checked_sub(REPEATS_MAX + usize::from(is_users_retry)) {
            return Some(wait(
                repeats[first],
                REPEAT_WINDOW,
                "its hosts were ordered 4 times within an hour",
            ));
        }
        let is_spent = within(WINDOW).filter(is_own).count() + within(WINDOW).count() >= ORDERS_MAX;
        let first = within(WINDOW).next().filter(|_| is_spent)?;
        Some(wait(first, WINDOW, "the namespace has used its share of 300 orders in 3 hours"))
    }

    /// Counts an order that is not a renewal.
    pub fn spend(&mut self, namespace: &str, directory: &str, hosts: &BTreeSet<String>, now: Timestamp) {
        self.0.retain(|order| now.duration_since(order.at) < WINDOW);
        self.0.push(Order { namespace: namespace.to_owned(), subject: subject(directory, hosts), at: now });
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn minute(minutes: i64) -> Timestamp {
        Timestamp::from_second(minutes * 60).unwrap()
    }

    /// Orders unless the budget forbids it, and then returns until when.
    fn order(budget: &mut Budget, namespace: &str, host: &str, at: i64) -> Option<Timestamp> {
        let hosts = [host.to_owned()].into();
        let wait = budget.wait(namespace, "ca", &hosts, false, minute(at));
        if wait.is_none() {
            budget.spend(namespace, "ca", &hosts, minute(at));
        }
        wait.map(|wait| wait.until)
    }

    #[test]
    fn the_same_hosts_are_ordered_four_times_an_hour() {
        let mut budget = Budget::default();
        let waits = [0, 1, 2, 3, 4, 60, 60].map(|at| order(&mut budget, "shop", "a.example", at));
        assert_eq!(waits, [None, None, None, None, Some(minute(60)), None, Some(minute(61))]);
        assert_eq!(order(&mut budget, "shop", "b.example", 60), None);
    }

    #[test]
    fn a_namespace_leaves_half_of_the_orders_to_the_others() {
        let mut budget = Budget::default();
        let mut flood = |namespace, at| {
            (0..400)
                .filter(|number| order(&mut budget, namespace, &format!("{number}.example"), at).is_none())
                .count()
        };
        assert_eq!(
            [flood("a", 0), flood("b", 1), flood("c", 2), flood("a", 179), flood("a", 182)],
            [150, 75, 38, 0, 150]
        );
    }

    #[test]
    fn automatic_attempts_leave_one_order_for_a_users_retry() {
        let (mut budget, hosts) = (Budget::default(), ["a.example".to_owned()].into());
        assert_eq!([0, 1, 5, 21].map(|at| order(&mut budget, "shop", "a.example", at)), [None; 4]);
        assert_eq!(budget.wait("shop", "ca", &hosts, true, minute(30)), None);
        budget.spend("shop", "ca", &hosts, minute(30));
        let until = |is_retry| budget.wait("shop", "ca", &hosts, is_retry, minute(31)).map(|wait| wait.until);
        assert_eq!([until(true), until(false)], [Some(minute(60)), Some(minute(61))]);
    }
}
