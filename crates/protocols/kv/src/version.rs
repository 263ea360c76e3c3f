//! What depends on the version of the store.

use crate::StatusResponse;

impl StatusResponse {
    /// Whether a requested progress notification follows all earlier events. Older releases of etcd send it at once,
    /// even to a watch that is still catching up.
    pub fn orders_progress(&self) -> bool {
        let mut numbers = self.version.split(['.', '-', '+']).map(|number| number.parse::<u32>().ok());
        match [(); 3].map(|()| numbers.next().flatten()) {
            [Some(3), Some(4), Some(patch)] => patch >= 31,
            [Some(3), Some(5), Some(patch)] => patch >= 13,
            [Some(major), Some(minor), _] => (major, minor) >= (3, 6),
            _ => false,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn progress_is_ordered_only_from_etcd_3_4_31_and_3_5_13() {
        let orders = |version: &str| {
            StatusResponse { version: version.into(), ..Default::default() }.orders_progress()
        };
        assert!(["3.4.31", "3.5.13", "3.6.0-rc.1", "4.0.0"].into_iter().all(orders));
        assert!(!["3.3.40", "3.4.23", "3.5.12", "3.5", ""].into_iter().any(orders));
    }
}
