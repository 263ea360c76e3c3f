//! Compiles the default seccomp profile once for each set of capabilities, instead of once for each process.
//!
//! The program is stored in a container's bundle, beside the profile and as well protected. A shim that does not find
//! it compiles the profile itself. That is so for profiles from files, which libseccomp should not parse in the server.

use std::collections::HashMap;
use std::sync::Arc;

use oci_spec::runtime::LinuxSeccomp;
use parking_lot::Mutex;
use serde::Deserialize as _;
use serde_json::Value;

use isopod_shim::compile_filter;
use isopod_shim::error::Error;

/// Pods choose their capabilities, so the cache is emptied at this size. A node usually needs a few, of 20 KiB each.
const PROGRAMS_MAX: usize = 32;

/// BPF programs by the JSON of their profile.
#[derive(Default)]
pub(crate) struct FilterCache(Mutex<HashMap<String, Arc<[u8]>>>);

impl FilterCache {
    /// The program for the seccomp section of an OCI spec.
    pub(crate) fn program(&self, profile: &Value) -> Result<Arc<[u8]>, Error> {
        let key = profile.to_string();
        // Held while compiling, since containers that are created together mostly need the same program.
        let mut programs = self.0.lock();
        if let Some(program) = programs.get(&key) {
            return Ok(Arc::clone(program));
        }
        let profile = LinuxSeccomp::deserialize(profile).map_err(Error::invalid)?;
        let program: Arc<[u8]> = compile_filter(&profile)?.into();
        if programs.len() >= PROGRAMS_MAX {
            programs.clear();
        }
        programs.insert(key, Arc::clone(&program));
        Ok(program)
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    fn failing_with(errno: usize) -> Value {
        let rule = json!({"names": ["read"], "action": "SCMP_ACT_ERRNO", "errnoRet": errno});
        json!({"defaultAction": "SCMP_ACT_ALLOW", "syscalls": [rule]})
    }

    #[test]
    fn only_equal_profiles_share_a_program() {
        let cache = FilterCache::default();
        let [first, other, again] = [1, 2, 1].map(|errno| cache.program(&failing_with(errno)).unwrap());
        assert!(Arc::ptr_eq(&first, &again));
        assert_ne!(first, other);
    }

    #[test]
    fn the_cache_is_bounded() {
        let cache = FilterCache::default();
        for errno in 1..=2 * PROGRAMS_MAX {
            cache.program(&failing_with(errno)).unwrap();
            assert!(cache.0.lock().len() <= PROGRAMS_MAX);
        }
    }
}
