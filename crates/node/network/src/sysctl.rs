//! Kernel settings under `/proc/sys`, of the network namespace of the calling thread.

use crate::Error;
use std::io;
use std::path::Path;

/// Sets `net/…` to `value` unless it is that already (so that a read-only `/proc/sys` with right values is fine).
pub(crate) fn set(name: &str, value: &str) -> io::Result<()> {
    let path = Path::new("/proc/sys").join(name);
    let current = std::fs::read_to_string(&path)?;
    if current.trim() == value {
        return Ok(());
    }
    std::fs::write(&path, value)
}

/// [`set`], naming the file on failure.
pub(crate) fn require(name: &str, value: &str) -> Result<(), Error> {
    set(name, value).map_err(Error::io("set", Path::new("/proc/sys").join(name)))
}

/// Enables IPv6 forwarding. By default the kernel then ignores router advertisements and drops the routes learnt from
/// them, often the node's only default route. So links that accept them are set to keep doing so.
pub(crate) fn forward_ipv6() -> Result<(), Error> {
    const FORWARDING: &str = "net/ipv6/conf/all/forwarding";
    let links = Path::new("/proc/sys/net/ipv6/conf");
    let is_off =
        std::fs::read_to_string(Path::new("/proc/sys").join(FORWARDING)).is_ok_and(|v| v.trim() == "0");
    for link in std::fs::read_dir(links).into_iter().flatten().flatten().filter(|_| is_off) {
        let name = link.file_name();
        // New links are not uplinks: container links must not change the node's routes.
        if name == "all" || name == "default" {
            continue;
        }
        let accepts = link.path().join("accept_ra");
        if std::fs::read_to_string(&accepts).is_ok_and(|value| value.trim() == "1") {
            std::fs::write(&accepts, "2").map_err(Error::io("set", &accepts))?;
        }
    }
    require(FORWARDING, "1")
}

/// The links that forward no IPv4 packets, whatever `ip_forward` says, among the wanted ones.
pub(crate) fn links_without_forwarding(is_wanted: impl Fn(&str) -> bool) -> Vec<String> {
    let links = std::fs::read_dir("/proc/sys/net/ipv4/conf").into_iter().flatten().flatten();
    let names = links.filter_map(|link| link.file_name().into_string().ok());
    let is_off = |name: &String| {
        is_wanted(name)
            && std::fs::read(format!("/proc/sys/net/ipv4/conf/{name}/forwarding"))
                .is_ok_and(|value| value == b"0\n")
    };
    names.filter(is_off).collect()
}

/// Whether `net/…` has `value` or could be set to it. Changes nothing.
pub(crate) fn settable(name: &str, value: &str) -> io::Result<()> {
    let path = Path::new("/proc/sys").join(name);
    if std::fs::read_to_string(&path)?.trim() == value {
        return Ok(());
    }
    std::fs::OpenOptions::new().write(true).open(&path).map(drop)
}
