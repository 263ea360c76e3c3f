//! The cgroups that a process is in, as `/proc/PID/cgroup` lists them.

/// The file of this process.
pub const OWN_MEMBERSHIPS: &str = "/proc/self/cgroup";

/// A process's cgroup in one hierarchy.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Membership<'a> {
    /// Such as `cpu,cpuacct` or `name=systemd`; empty for cgroup v2.
    pub controllers: &'a str,
    /// From the root of the reader's cgroup namespace, with a leading slash.
    pub path: &'a str,
}

impl<'a> Membership<'a> {
    /// Those in the text of the file. A malformed line is skipped.
    pub fn all(text: &'a str) -> impl Iterator<Item = Self> {
        text.lines().filter_map(|line| {
            let (controllers, path) = line.split_once(':')?.1.split_once(':')?;
            Some(Self { controllers, path })
        })
    }

    /// The one in the cgroup v2 hierarchy.
    #[must_use]
    pub fn v2(text: &'a str) -> Option<Self> {
        Self::all(text).find(Self::is_v2)
    }

    /// The one in the cgroup v1 hierarchy with this controller.
    #[must_use]
    pub fn v1(text: &'a str, controller: &str) -> Option<Self> {
        Self::all(text).find(|membership| membership.controllers.split(',').any(|name| name == controller))
    }

    /// Whether the hierarchy is that of cgroup v2.
    #[must_use]
    pub fn is_v2(&self) -> bool {
        self.controllers.is_empty()
    }

    /// The path below the hierarchy's mount point.
    #[must_use]
    pub fn relative_path(&self) -> &'a str {
        self.path.trim_start_matches('/')
    }
}

#[cfg(test)]
mod tests {
    use super::Membership;

    #[test]
    fn cgroup_is_found_by_its_controller_and_may_have_a_colon() {
        let text = "junk\n3:name=systemd:/a\n2:cpu,pids:/b:c\n1:cpuset:/\n0::/d/e\n";
        let path = |controller| Membership::v1(text, controller).map(|found| found.path);
        assert_eq!(
            [path("pids"), path("cpu"), path("cpuset"), path("memory")],
            [Some("/b:c"), Some("/b:c"), Some("/"), None]
        );
        assert_eq!(Membership::v2(text).map(|found| found.relative_path()), Some("d/e"));
        assert_eq!(Membership::all(text).count(), 4);
    }
}
