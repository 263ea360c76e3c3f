//! Gives each container a session keyring of its own, so that it does not possess the keys of isopod's session.
//!
//! As with runc, the keyring is named `_ses.ID`, by which the processes of `exec` join it too.
#![allow(unsafe_code, reason = "keyctl has no safe wrapper")]

use std::ffi::CString;

use nix::libc;
use oci_spec::runtime::{LinuxSeccomp, LinuxSeccompAction, Spec};
use serde::{Deserialize, Serialize};

use crate::error::{Context, Error};

/// Everything for the possessor. The owner may view, read, link and search, the last of which joining by name needs.
const PERMISSIONS: libc::c_ulong = 0x3f1b_0000;
const KEYRING_CALLS: [&str; 3] = ["add_key", "keyctl", "request_key"];

/// The session keyring of a container.
#[derive(Serialize, Deserialize)]
pub(super) struct Keyring {
    name: CString,
    /// The container's seccomp profile keeps it from using any keyring.
    is_blocked: bool,
}

impl Keyring {
    pub(super) fn of(container: &str, spec: &Spec) -> Result<Self, Error> {
        let name = CString::new(format!("_ses.{container}")).map_err(Error::invalid)?;
        let profile = spec.linux().as_ref().and_then(|linux| linux.seccomp().as_ref());
        Ok(Self { name, is_blocked: profile.is_some_and(blocks_keyrings) })
    }

    /// Joins the keyring, and creates it if it is missing.
    pub(super) fn join(&self) -> Result<(), Error> {
        let name = self.name.as_ptr();
        // SAFETY: the name is a C string.
        let joined = unsafe { libc::syscall(libc::SYS_keyctl, libc::KEYCTL_JOIN_SESSION_KEYRING, name) };
        match nix::Error::result(joined) {
            Ok(keyring) => {
                // SAFETY: a system call on numbers. It fails only if the container has restricted its own keyring.
                unsafe { libc::syscall(libc::SYS_keyctl, libc::KEYCTL_SETPERM, keyring, PERMISSIONS) };
                Ok(())
            }
            // The kernel has no keyrings, or an outer seccomp filter, which the container inherits, blocks them.
            Err(nix::Error::ENOSYS | nix::Error::EPERM) => Ok(()),
            // An unprivileged user's quota is 200 keys, which must not limit the number of ordinary containers.
            Err(_) if self.is_blocked => Ok(()),
            Err(e) => {
                Err(e).what(|| "create a session keyring (see the sysctl kernel.keys.maxkeys)".to_owned())
            }
        }
    }
}

/// Whether a profile is an allowlist that does not mention the keyring calls.
fn blocks_keyrings(profile: &LinuxSeccomp) -> bool {
    let mut names = profile.syscalls().iter().flatten().flat_map(|rule| rule.names());
    profile.default_action() == LinuxSeccompAction::ScmpActErrno
        && !names.any(|name| KEYRING_CALLS.contains(&name.as_str()))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_an_allowlist_without_keyring_calls_blocks_keyrings() {
        let blocks = |default: &str, call: &str| {
            let rule = serde_json::json!({"names": ["read", call], "action": "SCMP_ACT_ALLOW"});
            let profile = serde_json::json!({"defaultAction": default, "syscalls": [rule]});
            blocks_keyrings(&serde_json::from_value(profile).unwrap())
        };
        assert!(blocks("SCMP_ACT_ERRNO", "write"));
        assert!(!blocks("SCMP_ACT_ERRNO", "keyctl"));
        assert!(!blocks("SCMP_ACT_LOG", "write"));
    }
}
