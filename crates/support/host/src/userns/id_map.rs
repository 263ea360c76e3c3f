//! The ID mappings of a user namespace, as `/proc/PID/uid_map` and `gid_map` list them (user_namespaces(7)).

use std::fmt;

/// Consecutive IDs in the namespace, and the first of those that they are in its parent.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
struct Extent {
    first: u32,
    last: u32,
    first_outside: u32,
}

/// The UIDs or GIDs of a user namespace. Displayed as ranges, such as `0-65535, 70000`.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct IdMap {
    /// In ascending order.
    extents: Vec<Extent>,
}

impl IdMap {
    /// Parses lines of three numbers: the first ID inside, the first ID outside, and the count.
    pub fn parse(text: &str) -> Self {
        let extent = |line: &str| {
            let mut numbers = line.split_whitespace().map(|number| number.parse::<u32>().ok());
            let (first, first_outside, count) = (numbers.next()??, numbers.next()??, numbers.next()??);
            Some(Extent { first, last: first.checked_add(count.checked_sub(1)?)?, first_outside })
        };
        let mut extents: Vec<Extent> = text.lines().filter_map(extent).collect();
        extents.sort_by_key(|extent| extent.first);
        Self { extents }
    }

    /// Whether it maps every ID to itself, as the host's does.
    pub(crate) fn is_initial(&self) -> bool {
        self.extents == [Extent { first: 0, last: u32::MAX - 1, first_outside: 0 }]
    }

    /// Whether an ID is mapped.
    pub fn contains(&self, id: u32) -> bool {
        self.extents.iter().any(|extent| (extent.first..=extent.last).contains(&id))
    }

    /// The first and last ID of a range with as many IDs as possible, for `net.ipv4.ping_group_range`. The kernel
    /// translates only these two, so they must be in order both inside and outside the namespace.
    pub fn widest_range(&self) -> Option<(u32, u32)> {
        let lowest = self.extents.iter().min_by_key(|extent| extent.first_outside)?;
        let highest = self.extents.iter().max_by_key(|extent| extent.first_outside)?;
        if lowest.first <= highest.last {
            return Some((lowest.first, highest.last));
        }
        let largest = self.extents.iter().max_by_key(|extent| extent.last - extent.first)?;
        Some((largest.first, largest.last))
    }
}

impl fmt::Display for IdMap {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let mut extents = self.extents.iter().peekable();
        while let Some(&Extent { first, mut last, .. }) = extents.next() {
            while let Some(adjacent) = extents.next_if(|next| last.checked_add(1) == Some(next.first)) {
                last = adjacent.last;
            }
            write!(f, "{first}")?;
            if last != first {
                write!(f, "-{last}")?;
            }
            if extents.peek().is_some() {
                f.write_str(", ")?;
            }
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_hosts_map_is_initial() {
        assert!(IdMap::parse("         0          0 4294967295\n").is_initial());
        for nested in ["", "0 0 65536", "0 100000 65536", "0 0 1\n1 1 4294967294"] {
            assert!(!IdMap::parse(nested).is_initial(), "{nested}");
        }
    }

    #[test]
    fn id_map_reports_its_ranges_and_mapped_ids() {
        for (text, shown, widest) in [
            ("0 100000 65536", "0-65535", Some((0, 65535))),
            ("1 100000 65536\n0 1000 1", "0-65536", Some((0, 65536))),
            // The user's own ID is above the subordinate ones, as is common with LDAP.
            ("0 1500000 1\n1 100000 65536", "0-65536", Some((1, 65536))),
            ("0 1000 1\n10 2000 5", "0, 10-14", Some((0, 14))),
            ("", "", None),
        ] {
            let map = IdMap::parse(text);
            assert_eq!((map.to_string().as_str(), map.widest_range()), (shown, widest), "{text}");
        }
        let map = IdMap::parse("0 1000 1\n10 2000 5");
        assert_eq!([0, 1, 10, 14, 15].map(|id| map.contains(id)), [true, false, true, true, false]);
    }
}
