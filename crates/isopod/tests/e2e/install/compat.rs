//! `install.sh` verifies a release with the real cosign.

use super::machine::Machine;
use crate::sandbox;
use anyhow::Result;
use isopod_testkit::Lan;

const COSIGN: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/../../target/tools/cosign/usr/bin/cosign");
/// `signed` has a signature of `ours.key`, and `changed` that signature for other checksums. Nothing is uploaded.
const SIGN: &str = r#"set -e; export COSIGN_PASSWORD=
for name in ours other; do cosign generate-key-pair --output-key-prefix $name; done
cp -r unsigned signed
cosign sign-blob --yes --key ours.key --tlog-upload=false --new-bundle-format --bundle signed/SHA256SUMS.sigstore.json signed/SHA256SUMS
cp -r signed changed && echo >> changed/SHA256SUMS"#;

#[test]
fn a_release_is_installed_only_with_a_valid_signature() -> Result<()> {
    sandbox!();
    let mut lan = Lan::new()?;
    let machine = Machine::boot(&lan.host()?)?;
    machine.publish_stand_in("unsigned", "return 3")?;
    machine.fails("sh unsigned/install.sh --signed-by ours.pub", "--signed-by needs cosign")?;
    machine.run(&format!("ln -s {COSIGN} /usr/local/bin; {SIGN}"))?;
    for (release, key, message) in [
        ("unsigned", "ours", "failed to get unsigned/SHA256SUMS.sigstore.json"),
        ("changed", "ours", "is not signed by ours.pub"),
        ("signed", "other", "is not signed by other.pub"),
        // The stand-in has been installed, and exits.
        ("signed", "ours", "isopod.service failed to start"),
    ] {
        machine.fails(&format!("sh {release}/install.sh --signed-by {key}.pub"), message)?;
    }
    // The signer that a release names needs no option.
    machine.run("sed -i \"s|^default_signer=.*|default_signer=$PWD/ours.pub|\" changed/install.sh")?;
    machine.fails("sh changed/install.sh", "is not signed by")
}
