//! The group that all authenticated users have.

use isopod_api::identity::{GROUP_AUTHENTICATED, GROUP_UNAUTHENTICATED, USER_ANONYMOUS, UserInfo};

/// Adds `system:authenticated`, unless the user has it or the authenticator reports an anonymous user.
pub(super) fn with_authenticated_group(mut user: UserInfo) -> UserInfo {
    let is_grouped = user.in_group(GROUP_AUTHENTICATED) || user.in_group(GROUP_UNAUTHENTICATED);
    if user.name != USER_ANONYMOUS && !is_grouped {
        user.groups.push(GROUP_AUTHENTICATED.to_owned());
    }
    user
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn anonymous_users_are_not_authenticated() {
        for (name, group, added) in [
            ("ann", "dev", true),
            ("ann", GROUP_AUTHENTICATED, false),
            ("ann", GROUP_UNAUTHENTICATED, false),
            (USER_ANONYMOUS, "dev", false),
        ] {
            let user = UserInfo { name: name.into(), groups: vec![group.into()], ..UserInfo::default() };
            assert_eq!(with_authenticated_group(user).groups.len() == 2, added, "{name} in {group}");
        }
    }
}
