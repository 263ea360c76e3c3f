//! Compiles the seccomp section of an OCI spec to BPF, with runc's semantics, and loads it.
//!
//! libcontainer's loader is not used: it swaps the mask and the value of `SCMP_CMP_MASKED_EQ`, so that the default
//! profile would let `clone` create namespaces.
//!
//! Under an allowlist, system calls numbered above every call that the profile names fail with ENOSYS. The profile
//! is older than they are, and libc falls back to older calls on that error only.
#![allow(unsafe_code, reason = "seccomp(2) has no safe wrapper")]

mod ranges;

use std::fs::File;
use std::io::{Read, Seek};
use std::path::Path;

use libseccomp::error::SeccompError;
use libseccomp::{ScmpAction, ScmpArgCompare, ScmpCompareOp, ScmpFilterContext, ScmpSyscall};
use nix::libc;
use nix::sys::memfd::{MFdFlags, memfd_create};
use oci_spec::runtime::{
    LinuxSeccomp, LinuxSeccompAction as Action, LinuxSeccompArg, LinuxSeccompFilterFlag as Flag,
    LinuxSeccompOperator as Operator, Spec,
};
use serde::{Deserialize, Serialize};

use crate::error::{Context, Error};

/// The file in a bundle that holds the result of [`compile_filter`] for its profile.
pub const COMPILED_FILTER: &str = "seccomp.bpf";

/// `AUDIT_ARCH_*` of this program.
#[cfg(target_arch = "x86_64")]
const NATIVE: u32 = 0xc000_003e;
#[cfg(target_arch = "aarch64")]
const NATIVE: u32 = 0xc000_00b7;
/// Calls of the x32 ABI have the architecture of x86-64, and numbers from here on.
const X32_FIRST: u32 = 0x4000_0000;
/// `AUDIT_ARCH_ARM`, of 32-bit programs on arm64.
const ARM: u32 = 0x4000_0028;
/// ARM's private calls, such as `set_tls`, have numbers from here on.
const ARM_PRIVATE_FIRST: u32 = 0xf_0000;
/// From this number on, a call has the same number on all architectures.
const SHARED_FIRST: u32 = 424;

/// `BPF_LD | BPF_W | BPF_ABS`
const LOAD: u16 = 0x20;
/// `BPF_JMP` with `BPF_JA`, and then with `BPF_JEQ`, `BPF_JGT` and `BPF_JGE`.
const JUMP: u16 = 0x05;
const IF_EQUAL: u16 = 0x15;
const IF_ABOVE: u16 = 0x25;
const IF_AT_LEAST: u16 = 0x35;
/// `BPF_RET | BPF_K`
const RETURN: u16 = 0x06;

/// The kernel's `struct sock_filter`.
#[repr(C)]
#[derive(Clone, Copy, Serialize, Deserialize)]
struct Instruction {
    code: u16,
    jt: u8,
    jf: u8,
    k: u32,
}

/// A compiled filter.
#[derive(Serialize, Deserialize)]
pub(super) struct Filter {
    program: Vec<Instruction>,
    flags: libc::c_ulong,
}

impl Filter {
    /// The filter of a container, if it has one. It is compiled here unless the server has left it in the bundle.
    pub(super) fn of(spec: &Spec, bundle: &Path) -> Result<Option<Self>, Error> {
        let Some(profile) = spec.linux().as_ref().and_then(|linux| linux.seccomp().as_ref()) else {
            return Ok(None);
        };
        let bytes = match std::fs::read(bundle.join(COMPILED_FILTER)) {
            Err(e) if e.kind() == std::io::ErrorKind::NotFound => compile_filter(profile)?,
            read => read.what(|| format!("read {COMPILED_FILTER}"))?,
        };
        let program = bytes.as_chunks().0.iter().map(decode).collect();
        let flags = profile.flags().iter().flatten().map(|flag| match flag {
            Flag::SeccompFilterFlagLog => libc::SECCOMP_FILTER_FLAG_LOG,
            Flag::SeccompFilterFlagSpecAllow => libc::SECCOMP_FILTER_FLAG_SPEC_ALLOW,
            Flag::SeccompFilterFlagTsync => libc::SECCOMP_FILTER_FLAG_TSYNC,
            // It concerns notifications alone, and profiles that ask for those are refused.
            Flag::SeccompFilterFlagWaitKillableRecv => 0,
        });
        Ok(Some(Self { program, flags: flags.fold(0, |all, flag| all | flag) }))
    }

    /// Filters the calling process, which needs `no_new_privs` or CAP_SYS_ADMIN.
    pub(super) fn load(&self) -> Result<(), Error> {
        let program = libc::sock_fprog {
            // The kernel refuses programs that are nearly as long.
            len: u16::try_from(self.program.len()).unwrap_or(u16::MAX),
            filter: self.program.as_ptr().cast_mut().cast(),
        };
        // SAFETY: the kernel only reads the program, and no more instructions than there are.
        let answer = unsafe {
            libc::syscall(libc::SYS_seccomp, libc::SECCOMP_SET_MODE_FILTER, self.flags, &raw const program)
        };
        nix::Error::result(answer).map(drop).what(|| "load the seccomp filter".to_owned())
    }
}

/// Compiles a profile to BPF instructions in the kernel's layout.
pub fn compile_filter(profile: &LinuxSeccomp) -> Result<Vec<u8>, Error> {
    Ok(ranges::shorten(compile_each_call(profile)?).iter().flat_map(encode).collect())
}

/// The program as libseccomp emits it, after the test for calls that are newer than the profile.
fn compile_each_call(profile: &LinuxSeccomp) -> Result<Vec<Instruction>, Error> {
    let default = action(profile.default_action(), profile.default_errno_ret());
    let (context, last) = rules(profile, default)
        .map_err(|e| Error::Invalid(format!("failed to compile the seccomp profile: {e}")))?;
    let is_allowlist = !matches!(default, ScmpAction::Allow | ScmpAction::Log | ScmpAction::Trace(_));
    let mut program = last.filter(|_| is_allowlist).map(enosys_above).unwrap_or_default();
    let exported = export(&context).what(|| "compile the seccomp profile".to_owned())?;
    program.extend(exported.as_chunks().0.iter().map(decode));
    Ok(program)
}

/// The profile's rules, and the highest number of a call that it names.
fn rules(
    profile: &LinuxSeccomp,
    default: ScmpAction,
) -> Result<(ScmpFilterContext, Option<u32>), SeccompError> {
    let mut context = ScmpFilterContext::new(default)?;
    for architecture in profile.architectures().iter().flatten() {
        context.add_arch(architecture.to_string().parse()?)?;
    }
    let mut last = None;
    for rule in profile.syscalls().iter().flatten() {
        let action = action(rule.action(), rule.errno_ret());
        let args = rule.args().as_deref().unwrap_or_default();
        let conditions: Vec<ScmpArgCompare> = args.iter().map(condition).collect();
        // Conditions must all hold, but several on one argument make each an alternative.
        let repeats =
            |(i, arg): (usize, &LinuxSeccompArg)| args[..i].iter().any(|a| a.index() == arg.index());
        let alternatives: Vec<&[ScmpArgCompare]> = match args.iter().enumerate().any(repeats) {
            true => conditions.chunks(1).collect(),
            false => vec![&conditions],
        };
        // Profiles name calls of newer kernels and of other architectures.
        for call in rule.names().iter().filter_map(|name| ScmpSyscall::from_name(name).ok()) {
            last = last.max(u32::try_from(call.as_raw_syscall()).ok());
            // libseccomp refuses rules that repeat the default.
            for conditions in alternatives.iter().filter(|_| action != default) {
                context.add_rule_conditional(action, call, conditions)?;
            }
        }
    }
    Ok((context, last))
}

fn action(action: Action, errno: Option<u32>) -> ScmpAction {
    let errno = errno.map_or(1, |errno| u16::try_from(errno).unwrap_or(u16::MAX));
    match action {
        Action::ScmpActAllow => ScmpAction::Allow,
        Action::ScmpActErrno => ScmpAction::Errno(errno.into()),
        Action::ScmpActKill | Action::ScmpActKillThread => ScmpAction::KillThread,
        Action::ScmpActKillProcess => ScmpAction::KillProcess,
        Action::ScmpActLog => ScmpAction::Log,
        Action::ScmpActNotify => ScmpAction::Notify,
        Action::ScmpActTrace => ScmpAction::Trace(errno),
        Action::ScmpActTrap => ScmpAction::Trap,
    }
}

fn condition(arg: &LinuxSeccompArg) -> ScmpArgCompare {
    let (operator, value) = match arg.op() {
        Operator::ScmpCmpNe => (ScmpCompareOp::NotEqual, arg.value()),
        Operator::ScmpCmpLt => (ScmpCompareOp::Less, arg.value()),
        Operator::ScmpCmpLe => (ScmpCompareOp::LessOrEqual, arg.value()),
        Operator::ScmpCmpEq => (ScmpCompareOp::Equal, arg.value()),
        Operator::ScmpCmpGe => (ScmpCompareOp::GreaterEqual, arg.value()),
        Operator::ScmpCmpGt => (ScmpCompareOp::Greater, arg.value()),
        Operator::ScmpCmpMaskedEq => (ScmpCompareOp::MaskedEqual(arg.value()), arg.value_two().unwrap_or(0)),
    };
    ScmpArgCompare::new(u32::try_from(arg.index()).unwrap_or(u32::MAX), operator, value)
}

fn export(context: &ScmpFilterContext) -> std::io::Result<Vec<u8>> {
    let mut file = File::from(memfd_create(c"seccomp", MFdFlags::MFD_CLOEXEC)?);
    context.export_bpf(&file).map_err(std::io::Error::other)?;
    let mut bytes = Vec::new();
    file.rewind()?;
    file.read_to_end(&mut bytes)?;
    Ok(bytes)
}

fn encode(instruction: &Instruction) -> [u8; 8] {
    let (code, k) = (instruction.code.to_ne_bytes(), instruction.k.to_ne_bytes());
    [code[0], code[1], instruction.jt, instruction.jf, k[0], k[1], k[2], k[3]]
}

fn decode(b: &[u8; 8]) -> Instruction {
    Instruction {
        code: u16::from_ne_bytes([b[0], b[1]]),
        jt: b[2],
        jf: b[3],
        k: u32::from_ne_bytes([b[4], b[5], b[6], b[7]]),
    }
}

/// Instructions that fail calls above the native call `last`, and leave all others to what follows.
fn enosys_above(last: u32) -> Vec<Instruction> {
    let mut program = enosys_between(NATIVE, last, X32_FIRST);
    if cfg!(target_arch = "aarch64") && last >= SHARED_FIRST {
        program.extend(enosys_between(ARM, last, ARM_PRIVATE_FIRST));
    }
    program
}

/// Instructions that fail the calls of one `AUDIT_ARCH_*` above `last` and below `end`.
fn enosys_between(audit_arch: u32, last: u32, end: u32) -> Vec<Instruction> {
    // Offsets in `struct seccomp_data`.
    let (number, architecture) = (0, 4);
    [
        (LOAD, architecture, 0, 0),
        (IF_EQUAL, audit_arch, 0, 4),
        (LOAD, number, 0, 0),
        (IF_AT_LEAST, end, 2, 0),
        (IF_ABOVE, last, 0, 1),
        (RETURN, libc::SECCOMP_RET_ERRNO | libc::ENOSYS.unsigned_abs(), 0, 0),
    ]
    .map(|(code, k, jt, jf)| Instruction { code, jt, jf, k })
    .into()
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn a_profile_is_compiled_only_if_the_bundle_has_no_program() {
        let profile = |call: &str| json!({"defaultAction": "SCMP_ACT_ERRNO", "syscalls": [{"names": [call], "action": "SCMP_ACT_ALLOW"}]});
        let compiled = |call| compile_filter(&serde_json::from_value(profile(call)).unwrap()).unwrap();
        let spec = json!({"ociVersion": "1.2.0", "linux": {"seccomp": profile("read")}});
        let (spec, bundle) = (serde_json::from_value(spec).unwrap(), tempfile::tempdir().unwrap());
        let loaded = || -> Vec<u8> {
            Filter::of(&spec, bundle.path()).unwrap().unwrap().program.iter().flat_map(encode).collect()
        };
        assert_eq!(loaded(), compiled("read"));
        std::fs::write(bundle.path().join(COMPILED_FILTER), compiled("write")).unwrap();
        assert_eq!(loaded(), compiled("write"));
    }
}
