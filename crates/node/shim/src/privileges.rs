//! The user, groups and capabilities of a container's processes.
//!
//! The kernel copies a process's credentials for each change, so the sets are changed together.
#![allow(unsafe_code, reason = "the caps crate changes one set or one capability at a time")]

use caps::{CapSet, Capability};
use nix::libc::{self, c_int, c_ulong};
use nix::unistd::{Gid, Uid};
use oci_spec::runtime::{Capabilities, LinuxCapabilities, Process};
use serde::{Deserialize, Serialize};

use crate::error::{Context, Error};

/// The capability sets have one bit for each capability.
#[derive(Default, Serialize, Deserialize)]
pub(super) struct Privileges {
    pub(super) uid: u32,
    gid: u32,
    groups: Vec<u32>,
    bounding: u64,
    permitted: u64,
    effective: u64,
    inheritable: u64,
    ambient: u64,
}

impl Privileges {
    pub(super) fn of(process: &Process) -> Self {
        let set = |select: fn(&LinuxCapabilities) -> &Option<Capabilities>| {
            let of_spec = process.capabilities().as_ref().and_then(|all| select(all).as_ref());
            of_spec.into_iter().flatten().fold(0, |set, capability| set | bitmask(*capability))
        };
        Self {
            uid: process.user().uid(),
            gid: process.user().gid(),
            groups: process.user().additional_gids().clone().unwrap_or_default(),
            bounding: set(LinuxCapabilities::bounding),
            permitted: set(LinuxCapabilities::permitted),
            effective: set(LinuxCapabilities::effective),
            inheritable: set(LinuxCapabilities::inheritable),
            ambient: set(LinuxCapabilities::ambient) & set(LinuxCapabilities::permitted),
        }
    }

    /// Gives the calling process these privileges, and with `keep_admin` also CAP_SYS_ADMIN.
    pub(super) fn assume(&self, keep_admin: bool) -> Result<(), Error> {
        for capability in members(!self.bounding) {
            match prctl(libc::PR_CAPBSET_READ, capability, 0) {
                Ok(0) => {}
                // Beyond the last one that the kernel knows.
                Err(nix::Error::EINVAL) => break,
                _ => prctl(libc::PR_CAPBSET_DROP, capability, 0)
                    .map(drop)
                    .what(|| format!("drop {}", names(1 << capability)))?,
            }
        }
        self.set_user()?;
        self.set_capabilities(if keep_admin { Capability::CAP_SYS_ADMIN.bitmask() } else { 0 })?;
        let ambient = |operation: c_int, capability| {
            prctl(libc::PR_CAP_AMBIENT, operation.unsigned_abs().into(), capability)
                .map(drop)
                .what(|| "set ambient capabilities".to_owned())
        };
        ambient(libc::PR_CAP_AMBIENT_CLEAR_ALL, 0)?;
        members(self.ambient).try_for_each(|capability| ambient(libc::PR_CAP_AMBIENT_RAISE, capability))
    }

    /// Drops what `keep_admin` has added, with `capset` alone.
    pub(super) fn drop_admin(&self) -> Result<(), Error> {
        self.set_capabilities(0)
    }

    /// Keeps the permitted set.
    fn set_user(&self) -> Result<(), Error> {
        let (gid, uid) = (Gid::from_raw(self.gid), Uid::from_raw(self.uid));
        let what = || format!("set user {uid} and group {gid}");
        // SAFETY: the kernel reads as many IDs as there are.
        nix::Error::result(unsafe { libc::setgroups(self.groups.len(), self.groups.as_ptr()) }).what(what)?;
        nix::unistd::setresgid(gid, gid, gid).what(what)?;
        nix::sys::prctl::set_keepcaps(true).what(what)?;
        nix::unistd::setresuid(uid, uid, uid).what(what)?;
        nix::sys::prctl::set_keepcaps(false).what(what)?;
        // A change of user resets it.
        nix::sys::prctl::set_dumpable(false).what(what)
    }

    fn set_capabilities(&self, added: u64) -> Result<(), Error> {
        /// `_LINUX_CAPABILITY_VERSION_3`
        const VERSION: u32 = 0x2008_0522;
        let sets = [self.effective | added, self.permitted | added, self.inheritable];
        let halves = [0, 32].map(|shift| sets.map(|set| (set >> shift) as u32));
        let mut header = [VERSION, 0];
        // SAFETY: the arrays have the layout of the header and of the two data structures of this version.
        let answer = unsafe { libc::syscall(libc::SYS_capset, header.as_mut_ptr(), halves.as_ptr()) };
        nix::Error::result(answer).map(drop).map_err(|error| {
            // The kernel only says EPERM.
            let held = caps::read(None, CapSet::Permitted);
            let held = held.map_or(u64::MAX, |held| held.iter().fold(0, |set, one| set | one.bitmask()));
            let cause = match (sets[0] | sets[1] | sets[2]) & !held {
                0 => error.to_string(),
                lacking => format!("the container runtime lacks {}", names(lacking)),
            };
            Error::Shim(format!("failed to set capabilities: {cause}"))
        })
    }
}

/// A capability that the `caps` crate does not know is in no set.
fn bitmask(capability: oci_spec::runtime::Capability) -> u64 {
    format!("CAP_{capability}").parse().map_or(0, |known: Capability| known.bitmask())
}

fn members(set: u64) -> impl Iterator<Item = c_ulong> {
    (0..u64::BITS.into()).filter(move |capability| set & (1 << capability) != 0)
}

fn names(set: u64) -> String {
    let known = caps::all().into_iter().filter(|capability| set & capability.bitmask() != 0);
    let mut names: Vec<String> = known.map(|capability| capability.to_string()).collect();
    names.sort();
    names.join(", ")
}

fn prctl(option: c_int, first: c_ulong, second: c_ulong) -> nix::Result<c_int> {
    // SAFETY: the options of this file take numbers.
    nix::Error::result(unsafe { libc::prctl(option, first, second, 0 as c_ulong, 0 as c_ulong) })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_capability_of_a_spec_has_the_kernels_bit() {
        for capability in caps::all() {
            let of_spec = serde_json::from_value(capability.to_string().into()).unwrap();
            assert_eq!(bitmask(of_spec), capability.bitmask(), "{capability}");
        }
    }

    #[test]
    fn capabilities_that_the_runtime_lacks_are_named() {
        // Each thread has its own capabilities.
        let refused = std::thread::spawn(|| {
            caps::clear(None, CapSet::Permitted).unwrap();
            let effective = Capability::CAP_SYS_TIME.bitmask() | Capability::CAP_BPF.bitmask();
            Privileges { effective, ..Privileges::default() }.set_capabilities(0).unwrap_err()
        });
        assert_eq!(
            refused.join().unwrap().to_string(),
            "failed to set capabilities: the container runtime lacks CAP_BPF, CAP_SYS_TIME"
        );
    }
}
