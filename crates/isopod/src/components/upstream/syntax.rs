//! Rewrites the flag syntax that Go's parsers accept and clap does not.
//!
//! Test frameworks and installers build command lines from templates, which yield `--flag=True`, or `--flag=` for a
//! setting that is not used.

use super::{flag, own};
use clap::{Arg, Command};
use isopod_api::boolean::parse_bool;
use isopod_cli::flags::has_type;
use std::ffi::OsString;
use std::path::PathBuf;
use std::time::Duration;

/// Flags for which an empty value differs from the default: it means none at all.
const EMPTY_MEANS_NONE: [&str; 3] = ["enforce-node-allocatable", "eviction-hard", "resolv-conf"];

/// Normalizes a flag name: upstream accepts `_` for `-`.
pub(super) fn dashed(word: OsString) -> OsString {
    let Some(flag) = word.to_str().filter(|word| word.starts_with("--")) else { return word };
    let (name, value) = flag.split_at(flag.find('=').unwrap_or(flag.len()));
    if name.contains('_') { format!("{}{value}", name.replace('_', "-")).into() } else { word }
}

/// Turns `-name` into `--name` if that is a flag, since etcd accepts both.
pub(super) fn double_dashed(word: OsString, is_flag: impl Fn(&str) -> bool) -> OsString {
    let Some(flag) = word.to_str().and_then(|word| word.strip_prefix('-')) else { return word };
    let name = flag.split_once('=').map_or(flag, |(name, _)| name);
    if is_flag(name) { format!("--{flag}").into() } else { word }
}

/// Spells the values of the command's boolean flags as `true` and `false`.
pub(super) fn spell_booleans(command: &Command, arguments: &mut [OsString]) {
    for word in arguments.iter_mut().take_while(|word| *word != "--") {
        if let Some((name, Some(text))) = word.to_str().and_then(flag)
            && own(command, name).is_some_and(has_type::<bool>)
            && let Some(value) = parse_bool(text)
        {
            *word = format!("--{name}={value}").into();
        }
    }
}

/// Removes flags with an empty value, which upstream takes for unset. As the last occurrence of a flag wins, the earlier
/// ones go too, except those of a list, to which an empty value adds nothing.
pub(super) fn without_empty_values(command: &Command, arguments: &[OsString]) -> Vec<OsString> {
    // Each flag with its words: one, or two if the value stands apart.
    let mut kept: Vec<(Option<&str>, &[OsString])> = Vec::new();
    let mut rest = arguments;
    while let [word, following @ ..] = rest {
        let parsed = word.to_str().and_then(flag);
        let optional = parsed.and_then(|(name, _)| own(command, name)).filter(|flag| takes_text(flag));
        let (length, is_empty) = match (optional, parsed, following.first()) {
            (Some(_), Some((_, Some(value))), _) => (1, value.is_empty()),
            (Some(_), _, Some(value)) => (2, value.is_empty()),
            _ => (1, false),
        };
        let name = optional.and_then(Arg::get_long);
        if !is_empty || !optional.is_some_and(|flag| is_unset_when_empty(command, flag)) {
            kept.push((name, &rest[..length]));
        } else if optional.is_some_and(|flag| flag.get_value_delimiter().is_none()) {
            kept.retain(|(earlier, _)| *earlier != name);
        }
        rest = &rest[length..];
    }
    kept.into_iter().flat_map(|(_, words)| words).cloned().collect()
}

/// Whether the flag takes a value that is text to Go, and so may be empty: anything but a boolean, number or duration.
fn takes_text(flag: &Arg) -> bool {
    let parsed: [fn(&Arg) -> bool; 10] = [
        has_type::<bool>,
        has_type::<Duration>,
        has_type::<f64>,
        has_type::<i32>,
        has_type::<i64>,
        has_type::<u8>,
        has_type::<u16>,
        has_type::<u32>,
        has_type::<u64>,
        has_type::<usize>,
    ];
    let is_list = flag.get_value_delimiter().is_some();
    flag.get_action().takes_values() && (is_list || !parsed.iter().any(|has_type| has_type(flag)))
}

/// Whether an empty value is none: if it is a string, path or list that overrides no default, or means nothing to the
/// flag's parser.
fn is_unset_when_empty(command: &Command, flag: &Arg) -> bool {
    let name = flag.get_long().unwrap_or_default();
    let is_plain =
        flag.get_value_delimiter().is_some() || has_type::<String>(flag) || has_type::<PathBuf>(flag);
    !EMPTY_MEANS_NONE.contains(&name)
        && ((is_plain && flag.get_default_values().is_empty())
            || super::check(command, name, &format!("--{name}=")).is_err())
}

#[cfg(test)]
mod tests {
    use super::super::tests::translated;

    #[track_caller]
    fn check(part: &str, line: &str, want: &str) {
        let words: Vec<&str> = line.split(' ').map(|word| if word == "''" { "" } else { word }).collect();
        let (rest, notes) = translated(part, &words).expect("accepted");
        assert_eq!((rest.join(" ").as_str(), notes), (want, Vec::new()), "{part} {line}");
    }

    #[test]
    fn booleans_have_six_spellings_each() {
        for (spellings, value) in [("1 t T true True TRUE", true), ("0 f F false False FALSE", false)] {
            for spelling in spellings.split(' ') {
                for (part, flag) in [
                    ("etcd", "--unsafe-no-fsync"),
                    ("kube-apiserver", "--anonymous-auth"),
                    ("kube-controller-manager", "--leader-elect"),
                    ("kube-scheduler", "--leader-elect"),
                    ("kubelet", "--fail-swap-on"),
                    ("kube-proxy", "--masquerade-all"),
                    ("server", "--console"),
                ] {
                    check(part, &format!("{flag}={spelling}"), &format!("{flag}={value}"));
                }
            }
        }
        check("kube-apiserver", "--profiling=0 --enable-garbage-collector=t", "");
        check("kubelet", "--runonce=f", "");
        assert!(translated("kubelet", &["--runonce=1"]).is_err());
        for unchanged in ["--secure-port=1", "--etcd-prefix=T", "--anonymous-auth=yes"] {
            check("kube-apiserver", unchanged, unchanged);
        }
    }

    #[test]
    fn an_empty_value_unsets_a_flag() {
        for (part, line, want) in [
            ("etcd", "--feature-gates= --name=a", "--name=a"),
            ("kube-apiserver", "--feature-gates= --enable-admission-plugins '' --api-audiences=", ""),
            ("kube-apiserver", "--client-ca-file a --oidc-issuer-url= --client-ca-file=", ""),
            ("kube-apiserver", "--client-ca-file= --client-ca-file a", "--client-ca-file a"),
            (
                "kube-apiserver",
                "--runtime-config=api/beta=true --runtime-config=",
                "--runtime-config=api/beta=true",
            ),
            ("kube-apiserver", "--token-auth-file= --etcd-servers-overrides=", ""),
            ("kube-apiserver", "--storage-media-type= --admission-control '' --audit-log-mode=", ""),
            ("kube-apiserver", "--advertise-address= --bind-address '' --service-cluster-ip-range=", ""),
            ("kube-apiserver", "--service-node-port-range=1-2 --service-node-port-range=", ""),
            (
                "kube-apiserver",
                "--secure-port= --event-ttl= --anonymous-auth=",
                "--secure-port= --event-ttl= --anonymous-auth=",
            ),
            ("kube-controller-manager", "--cluster-cidr= --master= --kube-api-content-type=", ""),
            ("kube-apiserver", "--envtest=", "--envtest="),
            ("kubelet", "--node-ip= --eviction-hard=", "--eviction-hard="),
            // The default would trust a header that the front proxy does not remove.
            ("kube-apiserver", "--requestheader-uid-headers=", "--requestheader-uid-headers="),
            ("kube-apiserver", "--client-ca-file", "--client-ca-file"),
        ] {
            check(part, line, want);
        }
    }

    #[test]
    fn etcd_takes_flags_with_one_dash() {
        check(
            "etcd",
            "-name -x -data-dir=d -pre-vote=0 -logger zap",
            "--name -x --data-dir=d --pre-vote=false",
        );
    }
}
