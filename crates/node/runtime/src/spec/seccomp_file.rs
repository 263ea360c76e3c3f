//! Seccomp profiles in files on the node (`Localhost`), turned into the seccomp section of an OCI spec.
//!
//! A file has the OCI format, as containerd and the security-profiles-operator write it, or Docker's superset of that,
//! with `archMap`, `name`, `includes` and `excludes`. Those are evaluated as by Docker and CRI-O. containerd ignores
//! them, and so allows a container the calls that the profile reserves for capabilities it does not have.

use std::io::Read;
use std::path::Path;

use caps::CapsHashSet;
use oci_spec::runtime::{Arch, LinuxSeccompAction, LinuxSeccompFilterFlag, LinuxSeccompOperator};
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};

use crate::Error;
use isopod_shim::error::Context;

/// Largest file; Docker's default profile has 14 KiB.
const BYTES_MAX: u64 = 1024 * 1024;

/// This program's architecture, as seccomp and as Go name it.
#[cfg(target_arch = "x86_64")]
const NATIVE: (&str, &str) = ("SCMP_ARCH_X86_64", "amd64");
#[cfg(target_arch = "aarch64")]
const NATIVE: (&str, &str) = ("SCMP_ARCH_AARCH64", "arm64");

/// Go writes an empty list as `null`.
type List<T> = Option<Vec<T>>;

#[derive(Deserialize)]
#[serde(rename_all = "camelCase")]
struct Profile {
    default_action: LinuxSeccompAction,
    default_errno_ret: Option<u32>,
    architectures: List<Arch>,
    arch_map: List<ArchMap>,
    flags: List<LinuxSeccompFilterFlag>,
    syscalls: List<Rule>,
}

#[derive(Deserialize)]
#[serde(rename_all = "camelCase")]
struct ArchMap {
    architecture: String,
    sub_architectures: List<Arch>,
}

#[derive(Deserialize)]
#[serde(rename_all = "camelCase")]
struct Rule {
    name: Option<String>,
    names: List<String>,
    action: LinuxSeccompAction,
    errno_ret: Option<u32>,
    args: List<Argument>,
    includes: Option<Condition>,
    excludes: Option<Condition>,
}

#[derive(Deserialize, Serialize)]
#[serde(rename_all = "camelCase")]
struct Argument {
    #[serde(default)]
    index: u32,
    #[serde(default)]
    value: u64,
    #[serde(default)]
    value_two: u64,
    op: LinuxSeccompOperator,
}

#[derive(Deserialize)]
#[serde(rename_all = "camelCase")]
struct Condition {
    arches: List<String>,
    caps: List<String>,
    min_kernel: Option<String>,
}

/// What the conditions of a rule are evaluated against.
pub(super) struct ConditionInput<'a> {
    pub(super) capabilities: &'a CapsHashSet,
    /// Major and minor version.
    pub(super) kernel: (u32, u32),
}

/// Reads a profile.
pub(super) fn read(path: &Path, facts: &ConditionInput<'_>) -> Result<Value, Error> {
    let name = format!("seccomp profile {}", path.display());
    if !path.is_absolute() {
        return Err(Error::Invalid(format!("{name} is not absolute")));
    }
    let mut bytes = Vec::new();
    isopod_files::trusted::open(path)
        .and_then(|file| file.take(BYTES_MAX + 1).read_to_end(&mut bytes))
        .verbatim(|| format!("cannot load {name}"))?;
    if bytes.len() as u64 > BYTES_MAX {
        return Err(Error::TooLarge(format!("{name} has more than {BYTES_MAX} bytes")));
    }
    convert(&bytes, facts).map_err(|e| Error::Invalid(format!("{name}: {e}")))
}

fn convert(bytes: &[u8], facts: &ConditionInput<'_>) -> Result<Value, Error> {
    let profile: Profile = serde_json::from_slice(bytes).map_err(Error::invalid)?;
    let mut architectures = profile.architectures.unwrap_or_default();
    for map in profile.arch_map.into_iter().flatten().filter(|map| map.architecture == NATIVE.0) {
        architectures.push(NATIVE.0.parse().map_err(Error::invalid)?);
        architectures.extend(map.sub_architectures.into_iter().flatten());
    }
    let mut actions = vec![profile.default_action];
    let mut rules = Vec::new();
    for rule in profile.syscalls.into_iter().flatten() {
        let holds =
            |condition: &Option<Condition>| condition.as_ref().map_or(Ok(Vec::new()), |c| c.test(facts));
        if holds(&rule.includes)?.contains(&false) || holds(&rule.excludes)?.contains(&true) {
            continue;
        }
        actions.push(rule.action);
        let names: Vec<String> = rule.name.into_iter().chain(rule.names.into_iter().flatten()).collect();
        let args = rule.args.unwrap_or_default();
        rules.push(json!({"names": names, "action": rule.action, "errnoRet": rule.errno_ret, "args": args}));
    }
    if actions.contains(&LinuxSeccompAction::ScmpActNotify) {
        return Err(Error::invalid("SCMP_ACT_NOTIFY is not supported"));
    }
    Ok(json!({
        "defaultAction": profile.default_action,
        "defaultErrnoRet": profile.default_errno_ret,
        "architectures": architectures,
        "flags": profile.flags,
        "syscalls": rules,
    }))
}

impl Condition {
    /// Whether each part holds: the architecture, each capability, the kernel version.
    fn test(&self, facts: &ConditionInput<'_>) -> Result<Vec<bool>, Error> {
        let arches = self.arches.iter().filter(|arches| !arches.is_empty());
        let mut parts: Vec<bool> = arches.map(|arches| arches.iter().any(|arch| arch == NATIVE.1)).collect();
        let has =
            |name: &String| name.parse().is_ok_and(|capability| facts.capabilities.contains(&capability));
        parts.extend(self.caps.iter().flatten().map(has));
        if let Some(text) = self.min_kernel.as_deref().filter(|text| !text.is_empty()) {
            let version = text
                .split_once('.')
                .and_then(|(major, minor)| major.parse().ok().zip(minor.parse().ok()))
                .ok_or_else(|| Error::Invalid(format!("minKernel {text:?} is not MAJOR.MINOR")))?;
            parts.push(facts.kernel >= version);
        }
        Ok(parts)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use caps::Capability;

    #[test]
    fn includes_and_excludes_conditions_select_rules() {
        let capabilities = CapsHashSet::from([Capability::CAP_CHOWN]);
        let facts = ConditionInput { capabilities: &capabilities, kernel: (6, 1) };
        for (key, condition, applies) in [
            ("includes", json!({}), true),
            (
                "includes",
                json!({"caps": ["CAP_CHOWN"], "arches": ["s390x", NATIVE.1], "minKernel": "4.8"}),
                true,
            ),
            ("includes", json!({"caps": ["CAP_CHOWN", "CAP_SYS_ADMIN"]}), false),
            ("includes", json!({"arches": ["s390x"]}), false),
            ("includes", json!({"minKernel": "6.10"}), false),
            ("excludes", json!({"caps": null, "arches": []}), true),
            ("excludes", json!({"caps": ["CAP_SYS_ADMIN"], "arches": ["s390x"], "minKernel": "6.2"}), true),
            ("excludes", json!({"caps": ["CAP_CHOWN", "CAP_SYS_ADMIN"]}), false),
            ("excludes", json!({"arches": [NATIVE.1]}), false),
            ("excludes", json!({"minKernel": "6.1"}), false),
        ] {
            let rule = json!({"name": "mount", "action": "SCMP_ACT_ALLOW", key: condition});
            let profile = json!({"defaultAction": "SCMP_ACT_ERRNO", "syscalls": [rule]}).to_string();
            let converted = convert(profile.as_bytes(), &facts).unwrap();
            assert_eq!(converted["syscalls"][0]["names"] == json!(["mount"]), applies, "{profile}");
        }
    }
}
