#!/bin/sh
{ # One compound command: a shell runs none of it if the download of this script is cut short.
# Installs, upgrades or removes isopod as a service of systemd or OpenRC; see `install.sh --help` and docs/install.md.
#
# Nothing is changed until the release is verified and unpacked. After that, files are replaced only through `put`, and
# `roll_back` restores them unless the service starts.
set -eu

# `make release RELEASE_URL=... RELEASE_SIGNER=...` fills these in.
default_url=''
default_signer=''
kubectl_default_url=https://dl.k8s.io/release

bin_dir=/usr/local/bin
binary=$bin_dir/isopod
share_dir=/usr/local/share/isopod
clusters_unit=isopod-clusters.service
data_dir=/var/lib/isopod
# Beside the binary, since /tmp may be in memory or mounted noexec, and a rename must not cross filesystems.
work=$bin_dir/.isopod-install
# Gives an agent under OpenRC its server and token for one start.
join_drop_in=/etc/isopod.yaml.d/up_once.yaml
# In a form that both systemd and a shell read. A proxy's URL may hold a password.
proxy_file=/etc/isopod.proxy
marker='# Written by install.sh'

usage() {
    cat <<'USAGE'
Installs isopod as a service of systemd or OpenRC, or upgrades it in place. Run it as root.

Usage: install.sh [OPTIONS]

  --base-url URL|DIRECTORY  Where the release's files are [env: ISOPOD_BASE_URL]
                            [default: this script's directory if it has them, else the release's own address]
  --server URL              Join this cluster as an agent, e.g. https://HOST:6443 [env: ISOPOD_SERVER]
  --token-file FILE         File with a token from `isopod token create --node` [env: ISOPOD_TOKEN, the token itself]
  --signed-by URL|FILE      Verify the release with cosign: the GitHub repository whose workflow signed it, or a public key;
                            none skips it [env: ISOPOD_SIGNED_BY] [default: the release's own repository, if cosign is installed]
  --kubectl-url URL         Mirror of https://dl.k8s.io/release, from which a missing kubectl is installed
                            [env: ISOPOD_KUBECTL_URL]
  --no-kubectl              Do not install kubectl
  --only-kubectl            Install only kubectl, if it is missing
  --ignore-checks           Install even if `isopod check` fails
  --timeout-seconds N       How long to wait for the service, and for the node to be Ready [default: 120]
  --uninstall               Stop isopod and its containers and remove it, but keep its data and settings
  --purge                   With --uninstall, also delete the data and the settings
  --data-dir DIRECTORY      With --purge, the data directory if /etc/isopod.yaml sets one

The service gets HTTP_PROXY, HTTPS_PROXY, ALL_PROXY and NO_PROXY as this script has them.
All other settings of the server or agent go into /etc/isopod.yaml.
USAGE
}

die() {
    printf 'install.sh: %s\n' "$*" >&2
    exit 1
}

has() { command -v "$1" > /dev/null 2>&1; }

# attempt WHAT COMMAND...: sets `output`, or fails with WHAT and the last line of it.
attempt() {
    what=$1
    shift
    if output=$("$@" 2>&1); then return; else code=$?; fi
    # wget is silent about a download that ends early.
    [ "$1 $code" != "wget 4" ] || output=${output:-the connection was lost}
    # Downloaders report only that a write failed.
    if [ "$(df -Pk "$bin_dir" | sed -n '2s/.* \([0-9][0-9]*\)  *[0-9][0-9]*% .*/\1/p')" = 0 ]; then
        die "$what: no space left in $bin_dir"
    fi
    die "$what: $(printf '%s\n' "${output:-exit status $code}" | tail -n 1)"
}

parse_arguments() {
    base=${ISOPOD_BASE_URL:-} server=${ISOPOD_SERVER:-} token=${ISOPOD_TOKEN:-}
    unset ISOPOD_TOKEN
    signer=${ISOPOD_SIGNED_BY:-} kubectl_url=${ISOPOD_KUBECTL_URL:-$kubectl_default_url} kubectl=missing
    token_file='' ignore_checks='' seconds=120 uninstall='' purge='' purged_dir=''
    while [ $# -gt 0 ]; do
        option=${1%%=*}
        case $1 in
            --ignore-checks) ignore_checks=yes ;;
            --no-kubectl) kubectl=never ;;
            --only-kubectl) kubectl=only ;;
            --uninstall) uninstall=yes ;;
            --purge) purge=yes ;;
            -h | --help) usage && exit ;;
            --token | --token=*) die "--token would be visible to every user of this machine: use --token-file or ISOPOD_TOKEN" ;;
            --*=*) set_option "$option" "${1#*=}" ;;
            --*)
                set_option "$option" "${2:-}"
                shift
                ;;
            # It is not printed, since it may be a token.
            *) die "unexpected argument: see --help" ;;
        esac
        shift
    done
    case $seconds in *[!0-9]* | 0* | ?????*) die "--timeout-seconds must be between 1 and 9999" ;; esac
    [ -z "$purge" ] || [ -n "$uninstall" ] || die "--purge needs --uninstall"
    [ -z "$purged_dir" ] || [ -n "$purge" ] || die "--data-dir needs --purge; to install, set data-dir in /etc/isopod.yaml"
}

set_option() {
    case $1 in
        --base-url) base=$2 ;;
        --server) server=$2 ;;
        --signed-by) signer=$2 ;;
        --kubectl-url) kubectl_url=$2 ;;
        --token-file) token_file=$2 ;;
        --timeout-seconds) seconds=$2 ;;
        --data-dir) purged_dir=$2 ;;
        *) die "unknown option $1: see --help; flags of isopod go into /etc/isopod.yaml" ;;
    esac
    [ -n "$2" ] || die "$1 needs a value"
}

# The token passes only through variables and the shell's own printf.
check_join() {
    if [ -n "$token_file" ]; then
        # Also without a BOM and the zero bytes of UTF-16.
        token=$(tr -d '[:space:]\000\273\277\357\376\377' 2> /dev/null < "$token_file") ||
            die "failed to read the file of --token-file"
    fi
    [ -n "$server$token$token_file" ] || return 0
    [ -n "$server" ] || die "a token needs --server or ISOPOD_SERVER"
    [ -n "$token" ] || die "--server needs a token, in --token-file or ISOPOD_TOKEN"
    # The URL becomes part of a unit, where other characters have a meaning.
    case ${server#https://} in
        "$server" | '' | *[!][A-Za-z0-9.:/_-]*) die "--server is not a URL like https://HOST:6443" ;;
    esac
    printf '%s\n' "$token" | grep -Eqx '[0-9a-f]{64}\.[a-z0-9]{6}\.[a-z0-9]{16}' ||
        die "the token is not a join token as printed by \`isopod token create --node\`"
}

check_platform() {
    [ "$(uname -s)" = Linux ] || die "isopod needs Linux, not $(uname -s): run it in a container (docs/containers.md)"
    case $(uname -m) in
        x86_64) architecture=amd64 ;;
        aarch64 | arm64) architecture=arm64 ;;
        *) die "unsupported architecture $(uname -m): isopod needs a 64-bit kernel on x86-64 or arm64" ;;
    esac
    archive=isopod-linux-$architecture.tar.gz
    case $(uname -r). in
        [0-4].* | 5.[0-9][!0-9]* | 5.1[01][!0-9]*)
            die "unsupported kernel $(uname -r): isopod sets up containers with mount_setattr, which needs Linux 5.12" \
                "or later; install a newer kernel, such as that of Debian's backports or Ubuntu's HWE"
            ;;
    esac
    [ "$(id -u)" = 0 ] || die "run this script as root, for example with sudo"
    for program in flock gzip sha256sum tar timeout; do
        has $program || die "$program is not installed"
    done
}

# Sets what differs between the service managers. `join_dir` is under /run, so that the token never reaches a disk.
find_init() {
    if [ -d /run/systemd/system ]; then
        init=systemd server_unit=isopod.service agent_unit=isopod-agent.service
        unit_dir=/etc/systemd/system agent_settings=/etc/default/isopod-agent
        join_dir=/run/systemd/system/isopod-agent.service.d
        has systemctl || die "systemctl is not installed"
    elif [ -e /run/openrc/softlevel ]; then
        init=openrc server_unit=isopod agent_unit=isopod-agent
        unit_dir=/etc/init.d agent_settings=/etc/conf.d/isopod-agent
        join_dir=/run/isopod-join
    else
        die "systemd is not running, nor is OpenRC: unpack $archive yourself, and run \`isopod up\` or \`isopod server\`"
    fi
}

# service ACTION: does one thing to `unit`. A daemon that OpenRC starts must not inherit the script's lock or its output.
service() {
    case $init:$1 in
        systemd:state) systemctl is-active "$unit" || true ;;
        systemd:is-enabled) systemctl is-enabled --quiet "$unit" ;;
        systemd:enable) systemctl enable --no-reload "$unit" ;;
        systemd:reload) systemctl daemon-reload ;;
        systemd:start) systemctl start --no-block "$unit" ;;
        systemd:pid) systemctl show --property MainPID --value "$unit" ;;
        systemd:log) echo "journalctl -u $unit" ;;
        systemd:*) systemctl "$1" "$unit" ;;
        openrc:state) if rc-service "$unit" status > /dev/null 2>&1; then echo active; else echo inactive; fi ;;
        openrc:is-enabled) [ -e "/etc/runlevels/default/$unit" ] ;;
        openrc:enable) rc-update add "$unit" default ;;
        openrc:disable) rc-update del "$unit" default ;;
        openrc:pid) read_status "$binary" && status_field pid ;;
        openrc:log) echo "tail /var/log/$unit.log" ;;
        openrc:reload | openrc:reset-failed) ;;
        openrc:*) rc-service --quiet "$unit" "$1" > /dev/null 9>&- ;;
    esac
}

# Sets `unit` to the service that an earlier run has installed, if any.
find_installation() {
    unit=''
    for name in $server_unit $agent_unit; do
        [ -e "$unit_dir/$name" ] || continue
        grep -qs "^$marker" "$unit_dir/$name" ||
            die "$unit_dir/$name was not written by this script: remove or unmask it first"
        unit=$name
    done
}

refuse_package() {
    [ -e /usr/lib/systemd/system/isopod.service ] || return 0
    die "isopod is installed as a package: upgrade or remove it with the package manager"
}

find_release() {
    # In a shared directory such as /tmp, another user may have placed the files.
    if [ -z "$base" ] && [ -f "$0" ] && [ "${0##*/}" = install.sh ]; then
        here=$(dirname "$0")
        if [ -e "$here/$archive" ] && [ "$(stat -c %u "$here/SHA256SUMS" 2> /dev/null)" = "$(stat -c %u "$0")" ]; then
            base=$here
        fi
    fi
    base=${base:-$default_url}
    base=${base#file://}
    case $base in
        '') die "this copy of the script has no download address: pass --base-url with a URL or a directory" ;;
        http://* | https://*) has curl || has wget || die "neither curl nor wget is installed" ;;
        *) [ -d "$base" ] || die "$base is neither a directory nor an HTTP or HTTPS URL" ;;
    esac
    base=${base%/}
    case $base in
        http://127.0.0.1[:/]* | http://localhost[:/]*) ;;
        http://*) echo "warning: without HTTPS, the checksum detects damage but not tampering" >&2 ;;
    esac
}

# fetch NAME [DIRECTORY]: gets a file of the release, or of another directory.
fetch() {
    from=${2:-$base}
    from=${from#file://}
    case $from in
        http://* | https://*)
            if has curl; then
                set -- "$1" curl --fail --silent --show-error --location --proto-redir "=https,${from%%:*}" --retry 2 \
                    --connect-timeout 30 --speed-time 60 --speed-limit 1 --output "$work/$1" "$from/$1"
            else
                # No -T: some builds of BusyBox crash on it.
                set -- "$1" wget -nv -t 2 -O "$work/$1" "$from/$1"
            fi
            ;;
        *) set -- "$1" cp -- "$from/$1" "$work/$1" ;;
    esac
    file=$1
    shift
    attempt "failed to get $from/$file" "$@"
}

digest() { sha256sum < "$1" | cut -d ' ' -f 1; }

same() {
    [ -e "$2" ] || return 1
    if has cmp; then cmp -s "$1" "$2"; else [ "$(digest "$1")" = "$(digest "$2")" ]; fi
}

# The signature is that of SHA256SUMS, which covers the other files.
verify_signature() {
    [ "$signer" != none ] || return 0
    if ! has cosign; then
        [ -z "$signer" ] || die "--signed-by needs cosign, which is not installed"
        return
    fi
    signer=${signer:-$default_signer}
    case $signer in
        '')
            echo "warning: the signature is not verified, since this script knows no signer: pass --signed-by" >&2
            return
            ;;
        https://*)
            workflow=$(printf '%s' "${signer%/}/.github/workflows/release.yml" | sed 's/[^A-Za-z0-9/:_-]/\\&/g')
            set -- --certificate-oidc-issuer https://token.actions.githubusercontent.com \
                --certificate-identity-regexp "^$workflow@refs/tags/"
            ;;
        # The key alone is trusted, so this needs no network.
        *) set -- --key "$signer" --insecure-ignore-tlog ;;
    esac
    echo "verifying the signature"
    fetch SHA256SUMS.sigstore.json
    # For a bundle in the current format, cosign 2 would download Sigstore's keys, although a key of one's own needs none.
    if [ "$1" = --key ] && grep -q '"mediaType"' "$work/SHA256SUMS.sigstore.json"; then
        echo '{"mediaType": "application/vnd.dev.sigstore.trustedroot+json;version=0.1"}' > "$work/no-keys.json"
        set -- "$@" --trusted-root "$work/no-keys.json"
    fi
    attempt "$base/SHA256SUMS is not signed by $signer" \
        cosign verify-blob --bundle "$work/SHA256SUMS.sigstore.json" "$@" "$work/SHA256SUMS"
}

# Leaves the verified files in `work`.
get_release() {
    find_release
    attempt "failed to create $work" install -d -m 700 "$work"
    echo "getting $base/$archive"
    fetch SHA256SUMS
    verify_signature
    expected=$(sed -n "s/^\([0-9a-f]\{64\}\) [ *]$archive\$/\1/p" "$work/SHA256SUMS")
    [ -n "$expected" ] || die "$base/SHA256SUMS has no checksum for $archive"
    fetch "$archive"
    echo "verifying the checksum"
    [ "$(digest "$work/$archive")" = "$expected" ] ||
        die "$base/$archive does not match its checksum in SHA256SUMS: it is incomplete, damaged or of another release"
    attempt "failed to unpack $archive" tar -xzof "$work/$archive" -C "$work" \
        isopod isopod.service isopod-agent.service isopod-clusters.service isopod.yaml isopod-agent.default \
        LICENSE THIRD-PARTY-NOTICES
    rm "$work/$archive"
    attempt "the binary in $archive does not run on this machine" "$work/isopod" --version
    version=$output
    label_binary
}

# With SELinux, only a program with the label of a container runtime may confine containers. The label stays with the file.
label_binary() {
    labelled=''
    [ -e /sys/fs/selinux/enforce ] || return 0
    # An administrator's own choice stays.
    context=$(stat -c %C "$binary" 2> /dev/null) || context=''
    case $context in *:bin_t:* | '') set -- -t container_runtime_exec_t ;; *) set -- "$context" ;; esac
    # It fails if the policy lacks the type, which `isopod check` reports.
    if chcon "$@" "$work/isopod" 2> /dev/null; then labelled=yes; fi
}

read_status() { status=$("$1" status -o json 2> /dev/null) || true; }

# The first value of a key in the output of `isopod status`.
status_field() { printf '%s\n' "$status" | sed -n "/^ *\"$1\": /{s/^[^:]*: \"\{0,1\}\([^\",]*\).*/\1/p;q;}"; }

# Sets `unit` for a first installation, and refuses what would not start.
check_machine() {
    read_status "$work/isopod"
    pid=$(status_field pid)
    [ -z "$pid" ] || die "isopod is already running without this script's service: put its flags into" \
        "/etc/isopod.yaml and stop it with \`kill $pid\`, which leaves containers running"
    unit=$server_unit
    [ -z "$server" ] && [ "$(status_field role)" != agent ] || unit=$agent_unit
    [ -z "$ignore_checks" ] || return 0
    # The service would start it too, but the check comes first.
    [ $init = systemd ] || rc-service --quiet --ifexists cgroups start 9>&- || true
    report=$("$work/isopod" check 2>&1) && passed=yes || passed=''
    # This shell is no container runtime, whereas the service is one if its binary gets the label.
    printf '%s\n' "$report" | sed -n "${labelled:+/^warning  *selinux:/d;} s/^warning  */warning: /p" >&2
    [ -z "$passed" ] || return 0
    missing=$(printf '%s\n' "$report" | sed -n 's/^missing  */- /p')
    [ -n "$missing" ] || die "$(printf '%s\n' "$report" | sed -n 's/^isopod: //p' | grep . || echo "$report")"
    # Until it has joined, a machine is checked as a server.
    [ -z "$server" ] || missing=$(printf '%s\n' "$missing" | sed '/^- addresses:/d; /--https-port$/d')
    [ -z "$missing" ] || die "this machine is not ready for isopod (--ignore-checks installs it anyway):
$missing"
}

# Keeps the file as it is now for `roll_back`. A hard link takes no space.
keep() {
    rm -f "$1.isopod-old"
    [ ! -e "$1" ] || attempt "failed to keep a copy of $1" ln "$1" "$1.isopod-old"
    changed="$changed $1"
}

# put MODE NAME DESTINATION: replaces a file atomically, unless it has that content. Shims still run the old binary.
put() {
    ! same "$work/$2" "$3" || return 0
    keep "$3"
    if [ "$3" = "$binary" ]; then
        attempt "failed to write $3" mv "$work/$2" "$3.isopod-new"
        chmod "$1" "$3.isopod-new"
    else
        attempt "failed to write $3" install -D -m "$1" "$work/$2" "$3.isopod-new"
    fi
    attempt "failed to write $3" sync "$3.isopod-new"
    attempt "failed to write $3" mv "$3.isopod-new" "$3"
}

is_changed() { case "$changed " in *" $1 "*) ;; *) return 1 ;; esac; }

# An earlier run's settings stay if no proxy is set, as when sudo has dropped the variables.
put_proxies() {
    for name in HTTP_PROXY HTTPS_PROXY ALL_PROXY NO_PROXY; do
        value=$(printenv $name) && [ -n "$value" ] || value=$(printenv "$(echo $name | tr A-Z a-z)") || continue
        [ -z "$value" ] || printf "%s='%s'\n" $name "$(printf %s "$value" | tr -d '\r\n' | sed "s/'/%27/g")"
    done > "$work/proxies"
    grep -qv ^NO_PROXY "$work/proxies" || return 0
    put 600 proxies $proxy_file
    ! is_changed $proxy_file || echo "the proxy settings are saved in $proxy_file"
}

# put_unit NAME DIRECTORY
put_unit() {
    # Only if there is a proxy, since a changed unit costs a restart.
    [ "$1" = "$unit" ] && [ -e $proxy_file ] && proxies="/^ExecStart=/i EnvironmentFile=-$proxy_file" || proxies=''
    {
        echo "$marker, and replaced by it. To change a setting: systemctl edit $1"
        sed -e "/^Documentation=man:/d; s|/usr/bin/isopod|$binary|" -e "$proxies" "$work/$1"
    } > "$work/unit"
    put 644 unit "$2/$1"
}

openrc_script() {
    # shellcheck disable=SC2016 # OpenRC expands the variable
    if [ "$unit" = $server_unit ]; then words='server --config /etc/isopod.yaml'; else words='agent $ISOPOD_AGENT_FLAGS'; fi
    cat <<SCRIPT
#!/sbin/openrc-run
$marker, and replaced by it. To change a setting, set its variable in /etc/conf.d/$unit.
description="isopod: Kubernetes ${words%% *}"
command=$binary
command_args="$words"
supervisor=supervise-daemon
: "\${respawn_delay:=1}" "\${respawn_max:=0}" "\${retry:=TERM/40/KILL/5}"
output_log=/var/log/$unit.log
error_log=/var/log/$unit.log
# Containers keep running while the service is stopped.
rc_cgroup_cleanup=no
: "\${healthcheck_timer:=5}"
export ISOPOD_WATCHDOG_FILE=/run/$unit.watchdog
if [ -r $proxy_file ]; then
    . $proxy_file
    export HTTP_PROXY HTTPS_PROXY ALL_PROXY NO_PROXY
fi

# isopod keeps cutting the file back to its PID. After four checks without that, it hangs.
healthcheck() {
    read -r pid 2> /dev/null < "\$ISOPOD_WATCHDOG_FILE" && [ "\$pid" = "\$(service_get_value child_pid)" ] || return 0
    echo >> "\$ISOPOD_WATCHDOG_FILE"
    [ "\$(wc -l < "\$ISOPOD_WATCHDOG_FILE")" -le 5 ] || { kill -ABRT "\$pid" && kill -CONT "\$pid"; } || true
}

depend() {
    want cgroups
    after net firewall
}

start_pre() {
    checkpath --quiet --file --mode 0600 "\$output_log"
    # As under systemd. CSI drivers need it for their mounts to reach other pods.
    mount --make-rshared /
    log_bytes=\$(wc -c < "\$output_log")
}

# A restart waits for the API, as under systemd. After an error, the supervisor goes on trying.
start_post() {
    [ "\$RC_CMD" = restart ] || return 0
    deadline=\$((\$(date +%s) + 60))
    until "\$command" status -o json 2> /dev/null | grep -m 1 '^ *"version": ' | grep -q '"v[0-9]'; do
        error=\$(tail -c "+\$((log_bytes + 1))" "\$output_log" | grep -m 1 '^isopod: ')
        [ -z "\$error" ] && [ "\$(date +%s)" -lt \$deadline ] && sleep 0.2 && continue
        ewarn "\${error:-isopod is not ready after 60 s: run isopod status}"
        break
    done
    return 0
}
SCRIPT
}

put_service() {
    if [ $init = openrc ]; then
        openrc_script > "$work/unit"
        put 755 unit "$unit_dir/$unit"
        printf '/var/log/%s.log {\n    missingok\n    notifempty\n    copytruncate\n}\n' "$unit" > "$work/logrotate"
        [ ! -d /etc/logrotate.d ] || put 644 logrotate /etc/logrotate.d/isopod
        return
    fi
    put_unit "$unit" "$unit_dir"
    for dir in "$unit_dir" /etc/systemd/user; do
        # An administrator's own unit or mask stays.
        [ ! -e "$dir/$clusters_unit" ] || grep -qs "^$marker" "$dir/$clusters_unit" || continue
        put_unit $clusters_unit "$dir"
    done
}

# Everything but the binary.
put_files() {
    uninstaller > "$work/uninstall"
    put 755 uninstall "$bin_dir/isopod-uninstall"
    put_proxies
    put_service
    put 644 LICENSE "$share_dir/LICENSE"
    put 644 THIRD-PARTY-NOTICES "$share_dir/THIRD-PARTY-NOTICES"
    # Both may come to hold secrets.
    [ -e /etc/isopod.yaml ] || put 600 isopod.yaml /etc/isopod.yaml
    [ "$unit" = $server_unit ] || [ -e $agent_settings ] || put 600 isopod-agent.default $agent_settings
    [ -n "$server" ] || return 0
    # The first part of a token is the public hash of the cluster's CA. A later run compares both.
    printf '%s %s\n' "$server" "${token%%.*}" > "$work/cluster"
    put 644 cluster "$share_dir/cluster"
}

# Only one start gets the token: it expires, and a CA rotation would make the agent refuse it.
offer_token() {
    attempt "failed to create $join_dir" install -d -m 755 "$join_dir"
    printf '%s\n' "$token" > "$join_dir/join.token"
    if [ $init = openrc ]; then
        mkdir -p "${join_drop_in%/*}"
        printf 'server: "%s"\ntoken: "@%s"\n' "$server" "$join_dir/join.token" > $join_drop_in
        return
    fi
    # shellcheck disable=SC2016 # systemd expands the variable
    printf '[Service]\nExecStart=\nExecStart=%s agent $ISOPOD_AGENT_FLAGS --server %s --token @%s\n' \
        "$binary" "$server" "$join_dir/join.token" > "$join_dir/join.conf"
    chmod 644 "$join_dir/join.conf"
}

withdraw_token() {
    [ -n "${join_dir:-}" ] && [ -e "$join_dir/join.token" ] || return 0
    rm -f "$join_dir/join.token" "$join_dir/join.conf"
    rmdir "$join_dir" 2> /dev/null || true
    [ $init = systemd ] || { rm -f $join_drop_in && rmdir "${join_drop_in%/*}" 2> /dev/null; } || true
    service reload
}

# Why the service has exited: isopod's error message, else the end of its log.
failure() {
    if [ $init = systemd ]; then
        journalctl --sync 2> /dev/null || true
        log=$(journalctl --quiet --output cat --unit "$unit" --since "@$began" 2> /dev/null) || true
    else
        log=$(tail -c "+$((began + 1))" "/var/log/$unit.log" 2> /dev/null) || true
    fi
    printf '%s\n' "$log" | sed -n 's/^isopod: //p' | tail -n 1 | grep . ||
        printf 'see "%s"\n%s\n' "$(service log)" "$(printf '%s\n' "$log" | tail -n 10)"
}

# Fails with 124, as `timeout` does, if the service has neither started nor exited in time.
restart_and_wait() {
    if [ $init = systemd ]; then
        began=$(date +%s.%N | sed 's/\.%*N*$//')
        # In the background, so that a signal ends the wait.
        timeout "$seconds" systemctl --no-ask-password restart "$unit" 2> /dev/null 9>&- &
        wait $!
        return
    fi
    began=$(stat -c %s "/var/log/$unit.log" 2> /dev/null) || began=0
    service restart || return 1
    # OpenRC's restart succeeds even if the daemon does not, so the status has to tell.
    deadline=$(($(date +%s) + seconds))
    until read_status "$binary" && status_field version | grep -q '^v'; do
        ! tail -c "+$((began + 1))" "/var/log/$unit.log" | grep -q '^isopod: ' || return 1
        [ "$(date +%s)" -lt $deadline ] || return 124
        sleep 1
    done
}

# A cluster that ran without a service has the flags of its last start, which `isopod up` hands to the service.
carry_over_flags() {
    [ -z "$was_installed$server" ] || return 0
    grep -hs '^  "' "$data_dir/server-flags.json" "$data_dir/agent-flags.json" | grep -qv '^  "config"' || return 0
    "$binary" up --ignore-checks --no-context --timeout-seconds "$seconds" 2>&1 9>&- |
        sed -n 's/^\[[^]]*\] \(.* saved in \)/\1/p; s/^isopod: /warning: with the flags of the last start: /p'
}

start() {
    [ -z "$server" ] || offer_token
    attempt "failed to reload $init" service reload
    echo "starting $unit"
    restarted=yes
    carry_over_flags
    if restart_and_wait; then return; else code=$?; fi
    [ $code -ge 124 ] || die "$unit failed to start: $(failure)"
    # A server of an HA cluster waits for quorum, which may take the installation of the next one.
    if [ -e "$data_dir/cluster.json" ] && [ -z "$was_installed" ]; then
        commit
        die "$unit is installed, but has not started after $seconds s: run \`isopod status\`"
    fi
    die "$unit did not start within $seconds s: $(failure)"
}

# The running process tries the new binary and returns to its own if the node does not stay healthy.
upgrade() {
    attempt "failed to keep a copy of $binary" ln "$binary" "$work/previous"
    echo "upgrading $unit"
    if ! error=$("$binary" upgrade --local --timeout "${seconds}s" "$work/isopod" 2>&1 > /dev/null); then
        case $error in *' is not healthy'*) error="$error; to upgrade it anyway, first stop $unit" ;; esac
        die "failed to upgrade: ${error#isopod: }"
    fi
    mv "$work/previous" "$binary.isopod-old"
    changed="$changed $binary"
}

wait_ready() {
    output=$("$binary" up --ignore-checks --timeout-seconds "$seconds" 2>&1) && ready=yes || ready=''
    # If the service has just exited, an older release has started a process outside of it.
    pid=$(printf '%s\n' "$output" | sed -n 's/.* started, pid \([0-9]*\),.*/\1/p')
    if [ -n "$pid" ]; then
        kill "$pid" 2> /dev/null || true
        die "$unit is installed, but has exited: see \`$(service log)\`"
    fi
    [ -n "$ready" ] || die "$unit is installed, but: $(printf '%s\n' "$output" | sed -n 's/^isopod: //p')"
    printf '%s\n' "$output" | sed -n '/is already running/d; /API server is ready/d; s/^\[[^]]*\] //; p'
}

download_kubectl() {
    minor=$("${ISOPOD_BINARY:-$binary}" version 2> /dev/null | sed -n 's/^Kubernetes v\([0-9]*\.[0-9]*\).*/-\1/p')
    fetch "stable$minor.txt" "${kubectl_url%/}"
    release=$(grep -Ex 'v[0-9.]+' "$work/stable$minor.txt") || die "$kubectl_url/stable$minor.txt names no release"
    for name in kubectl.sha256 kubectl; do fetch $name "${kubectl_url%/}/$release/bin/linux/$architecture"; done
    [ "$(digest "$work/kubectl")" = "$(cut -c 1-64 "$work/kubectl.sha256")" ] ||
        die "kubectl $release from $kubectl_url does not match its checksum"
    chmod 755 "$work/kubectl"
    attempt "failed to write $bin_dir/kubectl" mv "$work/kubectl" "$bin_dir/kubectl"
    # By this the uninstaller knows the file as its own.
    [ ! -d $share_dir ] || sha256sum "$bin_dir/kubectl" > $share_dir/kubectl.sha256
    echo "kubectl $release is installed in $bin_dir"
}

# The package manager verifies the package. Debian 12's kubectl is too old, and has another name.
package_kubectl() {
    umask 022
    if has apk; then apk add --quiet kubectl
    elif has dnf; then dnf install --assumeyes --quiet kubernetes-client
    elif has apt-get; then DEBIAN_FRONTEND=noninteractive apt-get install --yes --quiet kubectl
    fi > /dev/null 2>&1 9>&-
    has kubectl && echo "kubectl is installed from the distribution's package"
}

# The cluster works without kubectl, so a failure is only a warning.
install_kubectl() {
    if [ $kubectl = never ] || has kubectl; then return; fi
    echo "getting kubectl from $kubectl_url"
    if result_line=$(download_kubectl 2>&1); then echo "$result_line" && return; fi
    [ "$kubectl_url" != $kubectl_default_url ] || ! (package_kubectl) || return 0
    echo "warning: kubectl is not installed: ${result_line#install.sh: }" >&2
}

# sudo's secure_path lacks /usr/local/bin on RHEL and its relatives.
link_for_sudo() {
    has sudo && sudo -n true 2> /dev/null || return 0
    for name in isopod isopod-uninstall kubectl; do
        [ -x "$bin_dir/$name" ] && ! sudo -n sh -c "command -v $name" > /dev/null 2>&1 || continue
        ln -s "$bin_dir/$name" "/usr/sbin/$name" 2> /dev/null ||
            echo "warning: sudo does not search $bin_dir: run \`sudo $bin_dir/$name\`" >&2
    done
}

next_step() {
    prefix=${SUDO_USER:+sudo }
    if [ "$unit" = $agent_unit ]; then
        echo "next, on a server: kubectl get nodes"
    elif ! has kubectl; then
        echo "next: install kubectl (https://kubernetes.io/docs/tasks/tools/), or try \`${prefix}isopod demo\` without it"
    else
        echo "next: kubectl --context isopod get nodes, and \`${prefix}isopod demo\` for an example"
    fi
}

commit() {
    for file in $changed; do rm -f "$file.isopod-old"; done
    changed='' restarted='' enabled=''
}

roll_back() {
    [ -z "$restarted" ] || service stop
    [ -z "$enabled" ] || service disable
    [ -n "$had_clusters_unit" ] || systemctl disable --no-reload $clusters_unit
    # The data of an etcd member stays, since its cluster may need it for quorum.
    if [ -n "$restarted" ] && [ -z "$had_data" ] && [ ! -e "$data_dir/cluster.json" ]; then
        "$binary" down --purge < /dev/null
    fi
    for file in $changed; do
        if [ -e "$file.isopod-old" ]; then mv -f "$file.isopod-old" "$file"; else rm -f "$file"; fi
        rm -f "$file.isopod-old" "$file.isopod-new"
    done
    rmdir "$share_dir"
    withdraw_token
    service reload
    [ -z "$restarted" ] || service reset-failed
    [ -z "$restarted" ] || [ -z "$was_running" ] || service start
}

clean_up() {
    code=$?
    set +e
    trap '' HUP INT TERM PIPE
    rm -rf "$work"
    if [ -n "$changed$restarted$enabled" ]; then
        roll_back > /dev/null 2>&1
        [ -z "$was_installed" ] || echo "the previous installation is restored" >&2
    fi
    withdraw_token
    exit $code
}

# A package that was removed still owns the settings, and `apt purge` deletes those that are not diverted.
take_settings_from_package() {
    [ -e /var/lib/dpkg/info/isopod.list ] || return 0
    for file in /etc/isopod.yaml /etc/default/isopod-agent; do
        dpkg-divert --quiet --local --no-rename --divert $file.package --add $file ||
            echo "warning: \`apt purge isopod\` would delete $file" >&2
    done
}

install_release() {
    refuse_package
    [ -z "$server" ] || [ "$unit" != $server_unit ] ||
        die "this machine is a server: \`isopod rejoin\` joins it to another cluster as a server, with its volumes;" \
            "to make it an agent, first delete its cluster with \`isopod-uninstall --purge\`"
    was_installed=$unit had_data='' was_running=''
    [ ! -e "$data_dir" ] || had_data=yes
    get_release
    [ -n "$was_installed" ] || check_machine
    state=$(service state)
    case $state in active | activating) was_running=yes ;; esac
    # Without the installed binary there is no trial, and the service is restarted.
    [ -e "$binary" ] || state=inactive

    [ $init != systemd ] || [ -e "$unit_dir/$clusters_unit" ] && had_clusters_unit=yes || had_clusters_unit=''
    put_files
    # Only once, so that it can be disabled.
    [ -n "$had_clusters_unit" ] || attempt "failed to enable $clusters_unit" systemctl enable --no-reload $clusters_unit
    context=${labelled:+$(stat -c %C "$work/isopod")}
    if [ "$state" = active ] && ! same "$work/isopod" "/proc/$(service pid)/exe"; then
        upgrade
    else
        put 755 isopod "$binary"
    fi
    # An older release drops the label when it upgrades itself, or never had it.
    [ -z "$context" ] || chcon "$context" "$binary" || true
    if ! service is-enabled; then
        enabled=yes
        attempt "failed to enable $unit" service enable
    fi
    if [ "$state" != active ] || is_changed "$unit_dir/$unit" || is_changed "$share_dir/cluster" ||
        is_changed $proxy_file; then
        start
    fi
    if [ -n "$changed$restarted$enabled" ]; then result="is installed"; else result="is up to date"; fi
    commit
    take_settings_from_package
    withdraw_token
    # Before the wait, since a node that needs a CNI plugin is Ready only after kubectl has installed that.
    [ "$unit" = $agent_unit ] || install_kubectl
    link_for_sudo
    wait_ready
    echo "$version $result as $unit; to remove it: isopod-uninstall"
    next_step
}

# The script that is installed as isopod-uninstall, so that removing isopod needs no download.
uninstaller() {
    cat <<'UNINSTALL'
#!/bin/sh
# Removes what isopod's install.sh has installed.
set -eu
binary=${ISOPOD_BINARY:-/usr/local/bin/isopod}
case $#:${1:-}:${2:-} in
    0:: | 1:--purge: | 3:--purge:--data-dir) ;;
    *)
        echo "usage: isopod-uninstall [--purge [--data-dir DIRECTORY]]" >&2
        echo "Stops isopod and its containers, and removes it. --purge also deletes its data and settings." >&2
        exit 1
        ;;
esac
[ "$(id -u)" = 0 ] || { echo "isopod-uninstall: run this command as root, for example with sudo" >&2; exit 1; }

written() { grep -ls '^# Written by install.sh' "$@" || true; }
units=$(written /etc/systemd/system/isopod.service /etc/systemd/system/isopod-agent.service \
    /etc/systemd/system/isopod-clusters.service)
scripts=$(written /etc/init.d/isopod /etc/init.d/isopod-agent)
export PATH="$PATH:/usr/sbin:/sbin" ISOPOD_CLUSTERS_DIR=/var/lib/isopod-clusters
if [ $# = 1 ] && refusal=$("$binary" down --purge --dry-run 2>&1 | grep -o '/etc/isopod.yaml sets data-dir.*'); then
    echo "isopod-uninstall: nothing was stopped or deleted: $refusal" >&2
    exit 1
fi
if [ $# -gt 0 ] && [ -t 0 ]; then
    # Before anything is stopped. Whatever keeps the listing from working also fails the purge below, or is an old release.
    doomed=$("$binary" down "$@" --dry-run 2> /dev/null) || true
    if [ -n "$(ls -A $ISOPOD_CLUSTERS_DIR/clusters $ISOPOD_CLUSTERS_DIR/snapshots 2> /dev/null | grep -v -e : -e '^$')" ]; then
        doomed=$(printf '%s\nlocal and saved clusters to delete, with their volumes:\n%s' "$doomed" \
            "$(du -shx $ISOPOD_CLUSTERS_DIR/clusters/* $ISOPOD_CLUSTERS_DIR/snapshots/* 2> /dev/null || true)")
    fi
    if [ -n "$doomed" ]; then
        printf '%s\nDelete them with all their data? [y/N] ' "$doomed" >&2
        read -r answer || true
        case $answer in [yY] | [yY][eE][sS]) ;; *) echo "isopod-uninstall: nothing was stopped or deleted" >&2; exit 1 ;; esac
    fi
fi
for unit in $units; do systemctl stop "${unit##*/}"; done
for script in $scripts; do rc-service --quiet "${script##*/}" stop; done
# If this fails, everything is still there to try again.
"$binary" down "$@" < /dev/null || { echo "isopod-uninstall: the service is stopped, but still installed" >&2; exit 1; }
if [ -d $ISOPOD_CLUSTERS_DIR ] && [ $# = 0 ]; then
    "$binary" cluster stop --all
elif [ -d $ISOPOD_CLUSTERS_DIR ]; then
    "$binary" cluster delete --all
    rm -rf $ISOPOD_CLUSTERS_DIR
fi
for unit in $(written /etc/systemd/user/isopod-clusters.service); do rm "$unit"; done
for unit in $units; do
    systemctl disable --quiet "${unit##*/}"
    systemctl reset-failed "${unit##*/}" 2> /dev/null || true
    rm "$unit"
done
for script in $scripts; do
    rm -f "$script" /etc/runlevels/*/"${script##*/}" /etc/logrotate.d/isopod
    [ $# = 0 ] || rm -f "/etc/conf.d/${script##*/}" "/var/log/${script##*/}.log"
done
for file in /etc/isopod.yaml /etc/default/isopod-agent; do
    ! grep -qsxF $file.package /var/lib/dpkg/diversions || dpkg-divert --quiet --local --no-rename --remove $file
done
# The settings belong to the package, if that has been installed since.
if [ $# -gt 0 ] && [ ! -e /usr/lib/systemd/system/isopod.service ]; then
    rm -rf /etc/isopod.yaml /etc/isopod.proxy /etc/default/isopod-agent /etc/systemd/system/isopod.service.d \
        /etc/systemd/system/isopod-agent.service.d /etc/isopod.yaml.d/up.yaml /etc/isopod.yaml.d/up_once.yaml
    [ ! -d /etc/isopod.yaml.d ] || rmdir /etc/isopod.yaml.d 2> /dev/null ||
        echo "warning: /etc/isopod.yaml.d is kept, and a later installation reads your files in it" >&2
fi
[ ! -d /run/systemd/system ] || systemctl daemon-reload
# A kubectl that has been replaced since is the administrator's.
if sha256sum -c /usr/local/share/isopod/kubectl.sha256 > /dev/null 2>&1; then rm /usr/local/bin/kubectl; fi
rm -rf /usr/local/share/isopod /usr/local/bin/isopod /usr/local/bin/isopod-uninstall
for name in isopod isopod-uninstall kubectl; do
    [ -e "/usr/sbin/$name" ] || [ "$(readlink "/usr/sbin/$name")" != "/usr/local/bin/$name" ] || rm "/usr/sbin/$name"
done
if [ $# -gt 0 ]; then
    echo "isopod is removed"
else
    echo "isopod is removed, but not its data and /etc/isopod.yaml; to delete them: install.sh --uninstall --purge"
fi
UNINSTALL
}

remove() {
    if [ -z "$unit" ]; then
        refuse_package
        if [ -z "$purge" ] || { [ ! -e "${purged_dir:-$data_dir}" ] && [ ! -e /etc/isopod.yaml ]; }; then
            echo "isopod is not installed as a service"
            return
        fi
    fi
    # Only the binary knows all that a node leaves on a machine.
    ISOPOD_BINARY=$binary
    [ -x "$binary" ] || { get_release; ISOPOD_BINARY=$work/isopod; }
    export ISOPOD_BINARY
    # After `curl … | sh`, the standard input is this script, although the user has a terminal.
    answers=/dev/null
    if [ -t 0 ] || [ -t 2 ] && (: < /dev/tty) 2> /dev/null; then answers=/dev/tty; fi
    sh -c "$(uninstaller)" isopod-uninstall ${purge:+--purge} ${purged_dir:+--data-dir "$purged_dir"} < $answers
}

main() {
    export LC_ALL=C PATH="$PATH:/usr/sbin:/sbin:$bin_dir"
    umask 077
    # Unset, so that `token` is not exported even if the caller has a variable of that name.
    unset token
    parse_arguments "$@"
    [ -n "$uninstall" ] || check_join
    check_platform
    [ $kubectl = only ] || find_init
    exec 9> /run/isopod-install.lock
    flock -n 9 || die "another install.sh is running on this machine"
    changed='' restarted='' enabled=''
    trap clean_up EXIT
    trap 'exit 1' HUP INT TERM PIPE
    rm -rf "$work"
    if [ $kubectl = only ]; then
        install -d -m 700 "$work"
        install_kubectl
        link_for_sudo
        has kubectl
        return
    fi
    find_installation
    if [ -n "$uninstall" ]; then remove; else install_release; fi
}

main "$@" < /dev/null
}
