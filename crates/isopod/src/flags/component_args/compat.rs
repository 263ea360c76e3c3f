//! Gives each flag in the help of upstream's programs to the standalone component and to a server.

use super::*;
use crate::components::kubelet::{self, config_file::KubeletFile};
use crate::flags::tests::parse;
use isopod_testkit::run;
use std::path::Path;

/// The flags in a program's help, each with whether it takes a value. etcd's help does not say.
fn published(program: &str) -> Vec<(String, Option<bool>)> {
    let is_etcd = program == "etcd";
    let folder = if is_etcd { "etcd-3.5/usr/bin" } else { "kubernetes-server/bin" };
    let path = Path::new(env!("CARGO_MANIFEST_DIR")).join("../../target/tools").join(folder).join(program);
    let help =
        run(std::process::Command::new(path).arg("--help"), None).expect("scripts/install-deps compat");
    let flag = |line: &str| {
        let (indent, rest) = line.split_once("--").filter(|(indent, _)| indent.len() <= 6)?;
        let (name, after) = rest.split_once(' ').unwrap_or((rest, ""));
        let is_flag = indent.starts_with("  ") && !name.starts_with("help") && !name.starts_with("version");
        // pflag prints a word that the description puts in backquotes as the type, even of a boolean.
        let has_type = !after.is_empty() && !after.starts_with(' ') && name != "seccomp-default";
        is_flag.then(|| (name.to_owned(), (!is_etcd).then_some(has_type)))
    };
    let flags: Vec<_> = help.out.lines().chain(help.err.lines()).filter_map(flag).collect();
    assert!(flags.len() > 40, "{program}: {flags:?}");
    flags
}

/// Whether the standalone component knows the flag, and takes the next word for its value if upstream does.
fn is_read_alike(command: &Command, name: &str, takes_value: Option<bool>) -> bool {
    if let Some(flag) = upstream::own(command, name) {
        return takes_value.is_none_or(|takes| takes != flag.is_require_equals_set());
    }
    match upstream::translate(command, vec![format!("--{name}").into()], 0) {
        Ok(translated) => translated.arguments.is_empty() && takes_value != Some(true),
        Err(error) => takes_value.is_none_or(|takes| takes == error.to_string().ends_with("needs a value")),
    }
}

/// `give` passes one argument to a server. Its value may be invalid, but its name must be known.
fn check(command: &Command, give: impl Fn(&mut ParsedFlags<ServerArgs>, String) -> Result<()>) {
    let (server, mut faults) = (parse::<ServerArgs>(&[""; 0]), Vec::new());
    for (name, takes_value) in published(command.get_name()) {
        if !is_read_alike(command, &name, takes_value) {
            faults.push(format!("--{name} is unknown, or has another syntax"));
        }
        let error = give(&mut server.clone(), format!("{name}=1")).err().map(|error| error.to_string());
        faults.extend(error.filter(|error| error.contains("has no flag")));
    }
    assert_eq!(faults, [""; 0], "{}", command.get_name());
}

#[test]
fn each_flag_of_upstreams_control_plane_and_proxy_is_accepted_or_refused_for_a_reason() {
    for component in [
        Component::api_server(),
        Component::controller_manager(),
        Component::scheduler(),
        Component::etcd(),
        Component::proxy(),
    ] {
        check(&component.standalone, |server, argument| {
            component.expand(server, &[argument], &mut Vec::new()).map(drop)
        });
    }
}

#[test]
fn each_flag_of_upstreams_kubelet_is_accepted_or_refused_for_a_reason() {
    check(&kubelet::Flags::augment_args(Command::new("kubelet")), |server, argument| {
        server.args.components.kubelet_arg = vec![argument];
        KubeletFile::merge(server).map(drop)
    });
}
