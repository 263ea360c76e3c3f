//! With `SLOW_CONTAINERS=1`, a container's `sh -c` script pauses before each command, as it may on a busy machine.
//!
//! A pod is Running before its program has done anything. A test that forgets this fails once in hundreds of runs, and
//! always with this shell. The pause comes after a command's redirections, so a new file is empty meanwhile. Probes,
//! hooks and exec are not PID 1, and keep their speed.

/// The trace prompt is expanded before each command; ash fails to parse it for a last line without a newline.
const SCRIPT: &str = r#"#!/bin/busybox ash
if [ $$ = 1 ] && [ "$1" = -c ]; then
    script="exec 9>/dev/null; BASH_XTRACEFD=9 PS4='\`/bin/busybox usleep 300000\`'; set -x; $2
"
    shift 2
    set -- -c "$script" "$@"
fi
exec -a sh /bin/busybox "$@"
"#;

/// The script that replaces `/bin/sh` in images of busybox, if slow containers are requested.
pub fn slow_shell() -> Option<&'static str> {
    std::env::var_os("SLOW_CONTAINERS").is_some_and(|value| value == "1").then_some(SCRIPT)
}
