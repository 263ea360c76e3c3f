//! Looks up the hosts and users that only the host's Name Service Switch (NSS) modules know.
//!
//! A static binary cannot load those modules: each brings the host's libc into the process, which crashes unless that is
//! the libc that the binary was linked with. So the host's own `getent` asks them, in a process of its own.
//!
//! All functions block, for [a limited time](program::TIME_MAX).

#![warn(missing_docs)]

pub mod hosts;
mod program;
pub mod users;

/// The modules that `/etc/nsswitch.conf` names for a database.
fn modules(database: &str) -> Vec<String> {
    let text = std::fs::read("/etc/nsswitch.conf").unwrap_or_default();
    modules_in(&String::from_utf8_lossy(&text), database)
}

/// Leaves out comments, and actions such as `[NOTFOUND=return]`.
fn modules_in(nsswitch: &str, database: &str) -> Vec<String> {
    let mut lines = nsswitch.lines().filter_map(|line| line.split('#').next()?.split_once(':'));
    let Some((_, line)) = lines.rfind(|(name, _)| name.trim() == database) else { return Vec::new() };
    let between_actions = line.split(['[', ']']).step_by(2);
    between_actions.flat_map(str::split_whitespace).map(str::to_owned).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn modules_are_read_without_actions_and_comments() {
        let fedora = "# hosts: nis\r\npasswd: files systemd\r\n\
                      hosts:\tfiles myhostname mdns4_minimal [NOTFOUND=return] resolve[ !UNAVAIL = return ]dns # wins\r\n";
        assert_eq!(modules_in(fedora, "hosts"), ["files", "myhostname", "mdns4_minimal", "resolve", "dns"]);
        assert_eq!(modules_in(fedora, "subid"), [""; 0]);
    }
}
