//! Keeps the host's libc out of the process.
//!
//! Even a static glibc loads shared libraries: NSS modules for names, users and groups, converters for `iconv`, and libidn2.
//! Each pulls in the host's libc, which crashes unless it is the version that was linked. The build script therefore has
//! the linker send glibc's calls, and those of every crate, to the `__wrap_` functions here. Loading a library always
//! fails, and host names that only a module knows are [looked up by `getent`](isopod_host::name_service::hosts).
#![allow(unsafe_code, reason = "replaces functions of the C library")]

use isopod_host::name_service::hosts::{self, LookupError};
use nix::libc::{self, addrinfo};
use std::ffi::{CStr, CString, c_char, c_int, c_void};
use std::net::IpAddr;
use std::ptr::null_mut;

/// The results of `getaddrinfo` that glibc does not have, with their messages.
const NO_MDNS: (c_int, &CStr) = (
    -200,
    c"the name is unknown: a .local name needs mDNS on this machine (libnss-mdns, or MulticastDNS in systemd-resolved) \
      or a line in /etc/hosts",
);
const NO_GETENT: (c_int, &CStr) = (
    -201,
    c"the name is not in /etc/hosts or DNS, and the other sources in /etc/nsswitch.conf need getent, which is not installed",
);
const GETENT_TIMED_OUT: (c_int, &CStr) =
    (-202, c"the name is not in /etc/hosts or DNS, and the other sources in /etc/nsswitch.conf did not answer in time");

// SAFETY: the signatures are those of nss.h and netdb.h. The linker resolves `__real_NAME` to glibc's `NAME`.
unsafe extern "C" {
    fn __nss_configure_lookup(database: *const c_char, sources: *const c_char) -> c_int;
    fn __real_getaddrinfo(
        name: *const c_char,
        service: *const c_char,
        hints: *const addrinfo,
        list: *mut *mut addrinfo,
    ) -> c_int;
    safe fn __real_gai_strerror(code: c_int) -> *const c_char;
}

/// Selects the sources that are part of glibc, which `/etc/nsswitch.conf` need not name. Call it before starting threads.
pub(crate) fn use_built_in_sources() {
    for (database, sources) in [(c"hosts", c"files dns"), (c"passwd", c"files"), (c"group", c"files")] {
        // SAFETY: both are C strings. It fails only without memory, and then the host's order applies.
        unsafe { __nss_configure_lookup(database.as_ptr(), sources.as_ptr()) };
    }
}

/// The function through which glibc itself loads libraries. It treats one that fails to load as absent.
#[unsafe(no_mangle)]
extern "C" fn __wrap___libc_dlopen_mode(_name: *const c_char, _mode: c_int) -> *mut c_void {
    null_mut()
}

#[unsafe(no_mangle)]
extern "C" fn __wrap_dlopen(_name: *const c_char, _mode: c_int) -> *mut c_void {
    null_mut()
}

#[unsafe(no_mangle)]
extern "C" fn __wrap_gai_strerror(code: c_int) -> *const c_char {
    let own = [NO_MDNS, NO_GETENT, GETENT_TIMED_OUT].into_iter().find(|(own, _)| *own == code);
    own.map_or_else(|| __real_gai_strerror(code), |(_, message)| message.as_ptr())
}

/// Asks `/etc/hosts` and DNS, and then the host's modules. An mDNS name goes to the modules first, since a nameserver may
/// answer it late or wrongly.
///
/// # Safety
/// As for getaddrinfo(3).
#[unsafe(no_mangle)]
unsafe extern "C" fn __wrap_getaddrinfo(
    name: *const c_char,
    service: *const c_char,
    hints: *const addrinfo,
    list: *mut *mut addrinfo,
) -> c_int {
    // SAFETY: the arguments are the caller's.
    let built_in = || unsafe { __real_getaddrinfo(name, service, hints, list) };
    // SAFETY: each is null or valid, by the caller's promise.
    let (text, options) = unsafe { ((!name.is_null()).then(|| CStr::from_ptr(name)), hints.as_ref()) };
    let is_numeric = options.is_some_and(|hints| hints.ai_flags & libc::AI_NUMERICHOST != 0);
    let Some(text) = text.and_then(|text| text.to_str().ok()).filter(|_| !is_numeric) else {
        return built_in();
    };
    let is_multicast = hosts::is_multicast(text);
    let early = is_multicast.then(|| hosts::look_up(text));
    let mut code = libc::EAI_NONAME;
    if !matches!(early, Some(Ok(_))) {
        code = built_in();
        if ![libc::EAI_NONAME, libc::EAI_NODATA, libc::EAI_AGAIN, libc::EAI_FAIL].contains(&code) {
            return code;
        }
    }
    match early.unwrap_or_else(|| hosts::look_up(text)) {
        // SAFETY: the arguments are the caller's.
        Ok(addresses) => unsafe { list_of(&addresses, service, hints, list) },
        Err(LookupError::Unknown) if is_multicast => NO_MDNS.0,
        Err(LookupError::Unknown) => code,
        Err(LookupError::NoGetent) => NO_GETENT.0,
        Err(LookupError::TimedOut) => GETENT_TIMED_OUT.0,
    }
}

/// Has glibc allocate the entries of each address, so that `freeaddrinfo`, which frees them one by one, takes the chain.
///
/// # Safety
/// As for getaddrinfo(3).
unsafe fn list_of(
    addresses: &[IpAddr],
    service: *const c_char,
    hints: *const addrinfo,
    list: *mut *mut addrinfo,
) -> c_int {
    let (mut end, mut code) = (list, libc::EAI_NONAME);
    for address in addresses.iter().filter_map(|address| CString::new(address.to_string()).ok()) {
        // SAFETY: `end` is the caller's pointer, or the last link of the chain that glibc has just returned.
        unsafe {
            // It refuses an address of a family that the hints exclude.
            if __real_getaddrinfo(address.as_ptr(), service, hints, end) == 0 {
                code = 0;
                while !(*end).is_null() {
                    end = &raw mut (**end).ai_next;
                }
            }
        }
    }
    code
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::net::ToSocketAddrs;

    #[test]
    fn no_shared_library_can_be_loaded() {
        let converter = std::fs::read_dir("/usr/lib")
            .unwrap()
            .flatten()
            .any(|entry| entry.path().join("gconv/EUC-JP.so").exists());
        assert!(converter, "the test needs the converters of Debian's libc");
        // SAFETY: all arguments are C strings.
        unsafe {
            assert!(libc::dlopen(c"libm.so.6".as_ptr(), libc::RTLD_NOW).is_null());
            assert_eq!(libc::iconv_open(c"UTF-8".as_ptr(), c"EUC-JP".as_ptr()) as isize, -1);
        }
        let mappings = std::fs::read_to_string("/proc/self/maps").unwrap();
        assert!(!mappings.contains(".so"), "{mappings}");
    }

    #[test]
    fn addresses_of_modules_become_one_list_in_their_order() {
        let addresses = ["2001:db8::7", "192.0.2.7"].map(|ip| ip.parse().unwrap());
        for (family, wanted) in
            [(libc::AF_UNSPEC, &[libc::AF_INET6, libc::AF_INET][..]), (libc::AF_INET, &[libc::AF_INET])]
        {
            let (mut list, mut families) = (null_mut(), Vec::new());
            // SAFETY: zeroes are valid hints, and the list is read before it is freed.
            unsafe {
                let hints =
                    addrinfo { ai_family: family, ai_socktype: libc::SOCK_STREAM, ..std::mem::zeroed() };
                assert_eq!(list_of(&addresses, c"80".as_ptr(), &raw const hints, &raw mut list), 0);
                let mut entry = list;
                while let Some(next) = entry.as_ref() {
                    families.push(next.ai_family);
                    entry = next.ai_next;
                }
                libc::freeaddrinfo(list);
            }
            assert_eq!(families, wanted);
        }
        assert!(("localhost", 80).to_socket_addrs().unwrap().all(|address| address.ip().is_loopback()));
    }
}
