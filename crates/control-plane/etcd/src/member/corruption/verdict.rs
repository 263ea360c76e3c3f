//! Decides from the members' checksums which of them have diverged. Pure.

use std::collections::BTreeMap;

/// A member's checksum after an entry, or its revision and compact revision if those already differ.
pub(super) type MemberChecksum = Result<u32, (i64, i64)>;

/// The member ID that stands for the whole cluster when there is no majority, as in etcd.
pub(super) const WHOLE_GROUP: u64 = 0;

/// The members that differ from the majority; [`WHOLE_GROUP`] if members differ and no majority agrees.
pub(super) fn differing(members: usize, findings: &BTreeMap<u64, MemberChecksum>) -> Vec<u64> {
    let mut groups: BTreeMap<MemberChecksum, Vec<u64>> = BTreeMap::new();
    for (member, finding) in findings {
        groups.entry(*finding).or_default().push(*member);
    }
    if groups.len() < 2 {
        return Vec::new();
    }
    let Some(sound) = groups.iter().find(|(_, group)| group.len() > members / 2).map(|(finding, _)| *finding)
    else {
        return vec![WHOLE_GROUP];
    };
    groups.remove(&sound);
    groups.into_values().flatten().collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn check(members: usize, findings: &[(u64, MemberChecksum)], expected: &[u64]) {
        let mut found = differing(members, &findings.iter().copied().collect());
        found.sort_unstable();
        assert_eq!(found, expected, "{findings:?} of {members}");
    }

    #[test]
    fn members_that_differ_from_the_majority_are_corrupt() {
        check(3, &[(1, Ok(7)), (2, Ok(7)), (3, Ok(7))], &[]);
        check(3, &[(1, Ok(7)), (2, Ok(7)), (3, Ok(8))], &[3]);
        // The leader gets no special treatment.
        check(3, &[(1, Ok(8)), (2, Ok(7)), (3, Ok(7))], &[1]);
        check(3, &[(1, Ok(7)), (2, Ok(7)), (3, Err((4, -1)))], &[3]);
        check(3, &[(1, Ok(7)), (2, Err((4, -1))), (3, Err((4, -1)))], &[1]);
        check(5, &[(1, Ok(7)), (2, Ok(7)), (3, Ok(8)), (4, Ok(9)), (5, Ok(7))], &[3, 4]);
    }

    #[test]
    fn mismatch_without_a_majority_marks_the_whole_group_corrupt() {
        check(2, &[(1, Ok(7)), (2, Ok(8))], &[WHOLE_GROUP]);
        check(3, &[(1, Ok(7)), (2, Ok(8))], &[WHOLE_GROUP]);
        check(5, &[(1, Ok(7)), (2, Ok(7)), (3, Ok(8))], &[WHOLE_GROUP]);
        check(5, &[(1, Ok(7)), (2, Ok(7))], &[]);
        check(3, &[], &[]);
    }
}
