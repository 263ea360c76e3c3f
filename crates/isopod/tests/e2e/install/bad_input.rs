//! What `install.sh` refuses: each case ends with one message, and leaves the machine as it was.

use super::machine::Machine;
use crate::{binary, sandbox};
use anyhow::{Result, ensure};
use isopod_testkit::Lan;

/// Releases and search paths for [`CASES`].
const PREPARE: &str = r#"set -e
for name in short changed unlisted; do cp -r exits $name; done
truncate --size=-100 short/*.tar.gz
sed -i 's/^0/1/; t; s/^./0/' changed/SHA256SUMS
echo '<html>' > unlisted/SHA256SUMS
mkdir none gnu
ln -s /usr/bin/* none
rm none/curl none/wget
ln -s /usr/bin/wget gnu
"#;

/// A command, in which `$I` runs the script, and a part of its error message.
const CASES: &[(&str, &str)] = &[
    // The download.
    ("$I --base-url $URL/cut/exits", "curl: (18)"),
    ("PATH=$PWD/none:$PWD/gnu $I --base-url $URL/cut/exits", "the connection was lost"),
    ("$I --base-url $URL/short", "does not match its checksum"),
    ("$I --base-url $URL/changed", "does not match its checksum"),
    ("PATH=$PWD/none:$PWD/gnu $I --base-url $URL/changed", "does not match its checksum"),
    ("$I --base-url changed", "does not match its checksum"),
    ("$I --base-url $URL/unlisted", "has no checksum for isopod-linux-"),
    ("$I --base-url $URL/absent", "404"),
    ("$I --base-url absent", "neither a directory nor"),
    ("PATH=$PWD/none $I --base-url $URL/exits", "neither curl nor wget"),
    ("cd exits; sh < install.sh", "has no download address"),
    ("cp -r exits planted; chown 7 planted/SHA256SUMS; sh planted/install.sh", "has no download address"),
    ("sh foreign/install.sh", "does not run on this machine"),
    // The machine.
    ("setarch linux32 $I", "unsupported architecture"),
    ("setarch --uname-2.6 $I", "unsupported kernel 2.6."),
    ("setpriv --reuid 7 sh < exits/install.sh", "as root"),
    ("unshare -m sh -c 'mount -t tmpfs tmpfs /run/systemd; $I'", "systemd is not running"),
    (
        "unshare -m sh -c 'mount -t tmpfs -o size=4k tmpfs /usr/local/bin; $I'",
        "no space left in /usr/local/bin",
    ),
    ("unshare -m sh -c 'mount -t tmpfs -o size=4k tmpfs /usr/local/share; $I'", "No space left on device"),
    ("unshare -m sh -c 'mount -t tmpfs -o size=9m tmpfs /var/lib; sh real/install.sh'", "is not ready for"),
    ("flock /run/isopod-install.lock $I", "another install.sh is running"),
    (
        "unshare -m sh -c 'd=/usr/lib/systemd/system; mount -t tmpfs x $d; : > $d/isopod.service; $I'",
        "package",
    ),
    (
        "unshare -m sh -c 'd=/etc/systemd/system; mount -t tmpfs x $d; : > $d/isopod.service; $I'",
        "not written by",
    ),
    // The service.
    ("$I", "isopod.service failed to start"),
    ("sh hangs/install.sh --timeout-seconds 1", "isopod.service did not start within 1 s"),
    ("ISOPOD_TOKEN=$TOKEN $I --server https://127.0.0.1:1", "isopod-agent.service failed to start"),
    // The options.
    ("$I --token $TOKEN", "use --token-file"),
    ("$I --server https://127.0.0.1:1", "needs a token"),
    ("ISOPOD_TOKEN=$TOKEN $I", "needs --server"),
    ("ISOPOD_TOKEN=abc $I --server https://127.0.0.1:1", "not a join token"),
    ("ISOPOD_TOKEN=$TOKEN $I --server 'https://127.0.0.1:1 %h'", "not a URL"),
    ("$I --node-name a", "unknown option --node-name"),
    ("$I --base-url", "needs a value"),
    ("$I --purge", "needs --uninstall"),
];

#[test]
fn bad_input_leaves_nothing_installed() -> Result<()> {
    sandbox!();
    let mut lan = Lan::new()?;
    let machine = Machine::boot(&lan.host()?)?;
    machine.publish("real", binary(), 0)?;
    machine.publish_stand_in("exits", "return 3")?;
    machine.publish_stand_in("hangs", "pause()")?;
    machine.publish("foreign", "/usr/bin/false".as_ref(), 0)?;
    machine.run(PREPARE)?;
    let empty = machine.files()?;
    for (line, message) in CASES {
        machine.fails(&format!("export I='sh exits/install.sh'; {line}"), message)?;
        assert_eq!(machine.files()?, empty, "{line}");
    }

    // Wherever the script is cut, the shell runs none of it. Its last byte is a newline.
    let whole = std::fs::metadata(machine.releases().join("exits/install.sh"))?.len();
    for bytes in (20..whole - 12).step_by(500).chain(whole - 12..whole - 1) {
        let cut = machine.try_run(&format!("head -c {bytes} exits/install.sh | ISOPOD_BASE_URL=exits sh"))?;
        ensure!(!cut.ok && cut.out.is_empty() && cut.err.contains("yntax error"), "{bytes} bytes: {cut:?}");
    }
    assert_eq!(machine.files()?, empty);
    Ok(())
}
