//! The process: command, environment, user, capabilities, limits.

use std::path::Path;

use isopod_cri::v1::{ContainerConfig, LinuxContainerSecurityContext, SupplementalGroupsPolicy};
use serde_json::{Value, json};

use super::{Input, security as rights};
use crate::Error;

const DEFAULT_PATH: &str = "/usr/local/sbin:/usr/local/bin:/usr/sbin:/usr/bin:/sbin:/bin";

pub(super) fn process(input: &Input<'_>, security: &LinuxContainerSecurityContext) -> Result<Value, Error> {
    let (container, image) = (input.container, input.image);
    let cwd = [&container.working_dir, &image.working_dir].into_iter().find(|dir| !dir.is_empty());
    let groups = groups(input, security)?;
    if let Some(namespace) = input.node.nested {
        namespace.require_user(input.user.uid).map_err(Error::invalid)?;
        groups.iter().try_for_each(|gid| namespace.require_group(*gid)).map_err(Error::invalid)?;
    }
    let mut process = json!({
        "terminal": container.tty,
        "args": args(&container.command, &container.args, &image.entrypoint, &image.cmd)?,
        "env": environment(container, &image.env, &input.hostname, home(input)),
        "cwd": cwd.map_or("/", String::as_str),
        "user": {
            "uid": input.user.uid,
            "gid": input.user.gid,
            "additionalGids": groups,
            "umask": 0o022,
        },
        "capabilities": rights::capabilities(security, input.node)?,
    });
    if security.no_new_privs {
        process["noNewPrivileges"] = json!(true);
    }
    let resources = container.linux.as_ref().and_then(|linux| linux.resources.as_ref());
    let score = resources.map_or(0, |resources| resources.oom_score_adj);
    process["oomScoreAdj"] = json!(input.node.attainable_oom_score(score));
    Ok(process)
}

/// The command replaces the entrypoint and drops the image's arguments; arguments alone replace those.
fn args(
    command: &[String],
    args: &[String],
    entrypoint: &[String],
    cmd: &[String],
) -> Result<Vec<String>, Error> {
    // Images clear an inherited entrypoint with `ENTRYPOINT [""]`.
    let entrypoint = if entrypoint == [""] { &[] } else { entrypoint };
    let (program, arguments) = match (command.is_empty(), args.is_empty()) {
        (false, _) => (command, args),
        (true, false) => (entrypoint, args),
        (true, true) => (entrypoint, cmd),
    };
    let all: Vec<String> = program.iter().chain(arguments).cloned().collect();
    match all.is_empty() {
        true => Err(Error::invalid("no command specified")),
        false => Ok(all),
    }
}

/// The default `HOME`; none if a volume has `/etc/passwd`, which only the OCI runtime can read.
fn home<'a>(input: &Input<'a>) -> Option<&'a str> {
    let mut targets = input.container.mounts.iter().map(|mount| &mount.container_path);
    let is_covered = targets.any(|target| Path::new("/etc/passwd").starts_with(target));
    (!(input.finds_home && is_covered)).then_some(input.user.home.as_str())
}

fn environment(
    container: &ContainerConfig,
    image: &[String],
    hostname: &str,
    home: Option<&str>,
) -> Vec<String> {
    // A variable without a value is unset.
    let mut env: Vec<(String, Option<String>)> = Vec::new();
    let mut set = |name: &str, value: Option<&str>| match env.iter_mut().find(|(known, _)| known == name) {
        Some((_, known)) => *known = value.map(str::to_owned),
        None => env.push((name.to_owned(), value.map(str::to_owned))),
    };
    set("PATH", Some(DEFAULT_PATH));
    if container.tty {
        set("TERM", Some("xterm"));
    }
    set("HOSTNAME", Some(hostname));
    // As with containerd, the image overrides these: servers such as Next.js listen on `ENV HOSTNAME=0.0.0.0`.
    for entry in image {
        match entry.split_once('=') {
            Some((name, value)) => set(name, Some(value)),
            None => set(entry, None),
        }
    }
    for entry in &container.envs {
        // The OCI spec is JSON, so invalid UTF-8 cannot be passed unchanged.
        set(&entry.key, Some(&String::from_utf8_lossy(&entry.value)));
    }
    let all = env.into_iter().filter_map(|(name, value)| Some(format!("{name}={}", value?)));
    // As with runc, an empty `HOME` is a missing one.
    let mut env: Vec<String> = all.filter(|entry| entry != "HOME=").collect();
    if !env.iter().any(|entry| entry.starts_with("HOME=")) {
        env.extend(home.map(|home| format!("HOME={home}")));
    }
    env
}

/// The primary group, the requested groups and, with policy Merge, the user's groups in the image.
fn groups(input: &Input<'_>, security: &LinuxContainerSecurityContext) -> Result<Vec<u32>, Error> {
    let mut groups = vec![input.user.gid];
    let strict = security.supplemental_groups_policy == SupplementalGroupsPolicy::Strict as i32;
    if !strict {
        groups.extend(&input.user.groups);
    }
    for group in &security.supplemental_groups {
        groups.push(
            u32::try_from(*group)
                .ok()
                .filter(|gid| *gid != u32::MAX)
                .ok_or_else(|| Error::Invalid(format!("supplemental group {group} is not a group id")))?,
        );
    }
    let mut seen = std::collections::BTreeSet::new();
    groups.retain(|gid| seen.insert(*gid));
    Ok(groups)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_image_overrides_defaults_and_the_pod_overrides_the_image() {
        let mut container = ContainerConfig { tty: true, ..ContainerConfig::default() };
        let image = ["PATH=/bin", "HOSTNAME=0.0.0.0", "TERM=linux"].map(str::to_owned);
        let check = |container: &ContainerConfig, image: &[String], expected: &str| {
            assert_eq!(environment(container, image, "pod", Some("/root")).join(" "), expected);
        };
        check(&container, &image[..1], "PATH=/bin TERM=xterm HOSTNAME=pod HOME=/root");
        check(&container, &image, "PATH=/bin TERM=linux HOSTNAME=0.0.0.0 HOME=/root");
        check(
            &container,
            &["PATH", "A", "B=", "HOME="].map(str::to_owned),
            "TERM=xterm HOSTNAME=pod B= HOME=/root",
        );
        container.envs.push(isopod_cri::v1::KeyValue { key: "HOSTNAME".into(), value: b"given".to_vec() });
        check(&container, &image, "PATH=/bin TERM=linux HOSTNAME=given HOME=/root");
    }

    #[test]
    fn command_and_args_override_the_image_entrypoint_and_cmd() {
        let list = |text: &str| text.split_whitespace().map(str::to_owned).collect::<Vec<_>>();
        let check = |command, arguments, expected: &str| {
            let all = args(&list(command), &list(arguments), &list("entry -e"), &list("cmd"));
            assert_eq!(all.unwrap().join(" "), expected);
        };
        check("", "", "entry -e cmd");
        check("", "a b", "entry -e a b");
        check("c", "", "c");
        check("c", "a", "c a");
        assert!(args(&[], &[], &[], &[]).is_err());
        assert_eq!(args(&[], &[], &[String::new()], &list("cmd")).unwrap(), ["cmd"]);
    }
}
