//! Errors in a log that the container's confinement or environment explains. Each needs both the line and the setting.

use isopod_api::view::View;
use isopod_api::view::core::Service;

use crate::workloads::case::{Case, Member};
use crate::workloads::text::quote;
use crate::{Cause, Resource, Step};

pub(in crate::workloads) const MORE_SHARED_MEMORY: &str =
    "mount an `emptyDir` with `medium: Memory` at /dev/shm";
const NOT_PERMITTED: [&str; 3] = ["operation not permitted", "eperm", "permission denied"];
/// How programs name the calls that the default seccomp profile denies.
const FILTERED_CALLS: [&str; 7] =
    ["unshare", "io_uring", "new namespace", "user namespace", "keyctl", "add_key", "userfaultfd"];
/// Each capability, whether containers have it by default, and how programs name what needs it.
const CAPABILITIES: [(&str, bool, &[&str]); 10] = [
    ("CHOWN", true, &["chown", "changing ownership"]),
    (
        "SETGID",
        true,
        &["setgid", "setresgid", "setgroups", "set groups", "initgroups", "failed switching to"],
    ),
    ("SETUID", true, &["setuid", "setresuid"]),
    ("FOWNER", true, &["chmod", "changing permissions"]),
    ("NET_RAW", true, &["raw socket", "ping:"]),
    ("SYS_CHROOT", true, &["chroot"]),
    ("NET_ADMIN", false, &["iptables", "rtnetlink", "tunsetiff", "siocsif"]),
    ("SYS_ADMIN", false, &["mount:", "sethostname"]),
    ("SYS_TIME", false, &["settimeofday", "clock_settime", "set date", "adjtime"]),
    ("IPC_LOCK", false, &["mlock", "lock memory"]),
];

fn has_any(line: &str, marks: &[&str]) -> bool {
    marks.iter().any(|mark| line.contains(mark))
}

pub(super) fn check(case: &Case, member: &Member, log: &[String]) -> Option<Step> {
    log.iter().rev().find_map(|line| {
        let lower = line.to_lowercase();
        let is_refusal =
            has_any(&lower, &NOT_PERMITTED) && member.spec.security_context().privileged() != Some(true);
        let refusal = || {
            system_call(case, member, &lower)
                .or_else(|| capability(case, member, &lower))
                .or_else(|| file_of_other_user(case, member, &lower))
        };
        let step = is_refusal.then(refusal).flatten();
        let step = step
            .or_else(|| shared_memory(case, member, &lower))
            .or_else(|| service_link(case, member, line))?;
        Some(step.with_details([quote(line)]))
    })
}

fn system_call(case: &Case, member: &Member, line: &str) -> Option<Step> {
    let call = FILTERED_CALLS.into_iter().find(|call| line.contains(call))?;
    let contexts = [member.spec.security_context(), case.pod.spec().security_context().cast()];
    let profile = contexts.into_iter().find_map(|context| context.seccomp_profile().type_().json().as_str());
    let more = match call {
        "unshare" | "new namespace" => {
            "; any namespace but a user namespace also needs the capability SYS_ADMIN"
        }
        _ => "",
    };
    (profile != Some("Unconfined") && !adds(member, "SYS_ADMIN")).then(|| {
        case.problem(
            Cause::SystemCallDenied,
            format!("{member} is denied a system call ({call}) that its seccomp profile does not allow"),
            format!("turn that feature of the program off, or set `securityContext.seccompProfile.type: Unconfined`{more}"),
        )
    })
}

fn lists(names: &isopod_api::Value, capability: &str) -> bool {
    let mut names = names.as_array().into_iter().flatten().filter_map(|name| name.as_str());
    names.any(|name| {
        name.eq_ignore_ascii_case("ALL") || name.trim_start_matches("CAP_").eq_ignore_ascii_case(capability)
    })
}

fn adds(member: &Member, capability: &str) -> bool {
    lists(member.spec.security_context().capabilities().add().json(), capability)
}

/// The container's user, if that is known not to be root.
pub(super) fn plain_user(case: &Case, member: &Member) -> Option<i64> {
    let in_spec =
        member.spec.security_context().run_as_user().or(case.pod.spec().security_context().run_as_user());
    in_spec.or(Some(member.status.user().linux().uid())).filter(|user| *user != 0)
}

fn capability(case: &Case, member: &Member, line: &str) -> Option<Step> {
    let (name, is_default, _) = CAPABILITIES.into_iter().find(|(_, _, marks)| has_any(line, marks))?;
    let is_dropped = lists(member.spec.security_context().capabilities().drop().json(), name);
    let add = format!("add {name} to `securityContext.capabilities.add`");
    let is_of_mount = super::file_access::paths(line).any(|path| {
        member
            .spec
            .volume_mounts()
            .iter()
            .any(|mount| std::path::Path::new(mount.mount_path()) == std::path::Path::new(path))
    });
    let (why, hint) = match plain_user(case, member) {
        Some(user) if is_of_mount => (
            format!("it runs as user {user}"),
            "the top directory of a volume belongs to root: let the program create and use a subdirectory, and set `fsGroup`"
                .to_owned(),
        ),
        Some(user) => (
            format!("it runs as user {user}"),
            "use an image or a setting that is made for a user other than root, or run the container as root"
                .to_owned(),
        ),
        None if adds(member, name) => return None,
        None if is_dropped && matches!(name, "CHOWN" | "SETGID" | "SETUID") => (
            "its `securityContext` drops it".to_owned(),
            format!("{add}, or run the program as its own user; a program that starts as root and changes its user usually needs all of CHOWN, DAC_OVERRIDE, SETGID and SETUID"),
        ),
        None if is_dropped && is_default => (
            "its `securityContext` drops it".to_owned(),
            format!("{add}, or run the program as its own user"),
        ),
        None if !is_default => ("containers lack it by default".to_owned(), add),
        None => return None,
    };
    Some(case.problem(
        Cause::CapabilityMissing,
        format!("{member} needs the capability {name}, but {why}"),
        hint,
    ))
}

/// Root is denied a file only without this capability.
fn file_of_other_user(case: &Case, member: &Member, line: &str) -> Option<Step> {
    const NAME: &str = "DAC_OVERRIDE";
    let is_of_file = line.contains("permission denied")
        && has_any(line, &["create", "mkdir", "open"])
        && super::file_access::paths(line).next().is_some();
    let lacks =
        lists(member.spec.security_context().capabilities().drop().json(), NAME) && !adds(member, NAME);
    (is_of_file && lacks && plain_user(case, member).is_none()).then(|| {
        case.problem(
            Cause::CapabilityMissing,
            format!("{member} is denied a file: it runs as root, but its `securityContext` drops the capability {NAME}"),
            format!("run it as the file's owner, or add {NAME} to `securityContext.capabilities.add`"),
        )
    })
}

fn shared_memory(case: &Case, member: &Member, line: &str) -> Option<Step> {
    let is_full = has_any(line, &["/dev/shm", "shared memory", "(shm)"])
        && has_any(line, &["no space left", "bus error", "insufficient", "too small"]);
    let has_own = member
        .spec
        .volume_mounts()
        .iter()
        .any(|mount| mount.mount_path().trim_end_matches('/') == "/dev/shm");
    (is_full && !has_own && !case.pod.spec().host_ipc()).then(|| {
        case.problem(
            Cause::SharedMemoryFull,
            format!("{member} needs more shared memory than the 64 MiB of /dev/shm"),
            MORE_SHARED_MEMORY,
        )
    })
}

fn service_link(case: &Case, member: &Member, line: &str) -> Option<Step> {
    if !line.contains("tcp://") || case.pod.spec().enable_service_links() == Some(false) {
        return None;
    }
    let services = case.scope.facts.list::<Service>(&Resource::SERVICES, Some(case.namespace())).ok()?;
    let name = services
        .into_iter()
        .find(|one| line.contains(&format!("tcp://{}:", one.spec().cluster_ip())))?
        .metadata()
        .name();
    let variable = format!("{}_PORT", name.to_uppercase().replace('-', "_"));
    let is_invalid = has_any(
        &line.to_lowercase(),
        &[
            "invalid",
            "pars",
            "convert",
            "literal",
            "number",
            "integer",
            "bad ",
            "nan",
            "must be",
            "should be",
            "bad_port",
            "too many colons",
        ],
    );
    (is_invalid && member.spec.env().iter().all(|own| own.name() != variable)).then(|| {
        case.problem(
            Cause::ServiceLinkVariable,
            format!("{member} takes {variable} for its own setting, but Kubernetes sets it to the URL of Service {name}"),
            format!("set `enableServiceLinks: false` in {}, or set {variable} in `env`", case.source()),
        )
    })
}

#[cfg(test)]
mod tests {
    use isopod_api::json;

    use crate::workloads::examples::cause_of_crash;

    #[test]
    fn error_is_explained_only_if_the_spec_confirms_it() {
        let context = |context| json!({"securityContext": context});
        let dropped = json!({"capabilities": {"drop": ["ALL"]}});
        let chown = "nginx: [emerg] chown(\"/var/cache\", 101) failed (1: Operation not permitted)";
        let unshare = "unshare: unshare(0x10000000): Operation not permitted";
        let shm = "could not resize shared memory segment: No space left on device";
        let link = "ValueError: invalid literal for int() with base 10: 'tcp://10.43.0.7:6379'";
        for (line, container, cause) in [
            (chown, context(dropped.clone()), "CapabilityMissing"),
            (chown, context(json!({"runAsUser": 1000})), "CapabilityMissing"),
            (chown, context(json!({"capabilities": {"drop": ["ALL"], "add": ["CHOWN"]}})), "Crash"),
            (chown, json!({}), "Crash"),
            ("RTNETLINK answers: Operation not permitted", json!({}), "CapabilityMissing"),
            ("cannot create /data/f: Permission denied", context(dropped.clone()), "CapabilityMissing"),
            ("cannot create /data/f: Permission denied", json!({}), "Crash"),
            (
                "listen tcp: address tcp://10.43.0.7:80: too many colons in address",
                json!({}),
                "ServiceLinkVariable",
            ),
            (unshare, json!({}), "SystemCallDenied"),
            (unshare, context(json!({"seccompProfile": {"type": "Unconfined"}})), "Crash"),
            (shm, json!({}), "SharedMemoryFull"),
            (shm, json!({"volumeMounts": [{"name": "shm", "mountPath": "/dev/shm"}]}), "Crash"),
            (link, json!({}), "ServiceLinkVariable"),
            (link, json!({"env": [{"name": "REDIS_PORT"}]}), "Crash"),
            ("Error: connection to tcp://10.43.0.7:6379 refused", json!({}), "Crash"),
        ] {
            assert_eq!(cause_of_crash(container.clone(), json!([]), line), cause, "{line}: {container}");
        }
    }
}
