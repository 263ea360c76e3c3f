# Functions of the scripts that build and package a release. They set $top to the root of the source tree first.
# shellcheck shell=sh disable=SC2034,SC2154 # variables are shared with those scripts

# Nothing about the user may reach the output.
export LC_ALL=C TZ=UTC
umask 022
unset GZIP TAR_OPTIONS XZ_DEFAULTS XZ_OPT

fail() {
    echo "scripts/${0##*/}: $*" >&2
    exit 1
}

# Sets $work to a directory that is removed at exit.
make_work_directory() {
    work=$(mktemp -d)
    trap 'rm -rf "$work"' EXIT
    trap 'exit 1' HUP INT TERM
}

# set_architecture ARCH: sets $arch, and $machine and $triple to the kernel's and Rust's name for it.
set_architecture() {
    case $1 in
        amd64) machine=x86_64 ;;
        arm64) machine=aarch64 ;;
        *) fail "unsupported architecture $1; the supported ones are amd64 and arm64" ;;
    esac
    arch=$1 triple=$machine-unknown-linux-gnu
}

# architecture_of BINARY: prints amd64 or arm64, from the magic number and e_machine of the ELF header.
architecture_of() {
    [ -f "$1" ] || fail "$1 does not exist"
    case $(od -An -v -tx1 -N20 "$1" | tr -d ' \n') in
        7f454c46*3e00) echo amd64 ;;
        7f454c46*b700) echo arm64 ;;
        *) fail "$1 is not a binary for amd64 or arm64" ;;
    esac
}

# read_version BINARY: sets $version and $commit from a binary that runs on this machine.
read_version() {
    reported=$("$1" version) ||
        fail "failed to run $1; set HOST_ISOPOD to a binary of the same commit for this machine"
    version=$(echo "$reported" | sed -n 's/^isopod //p')
    commit=$(echo "$reported" | sed -n 's/^commit //p')
    # For dpkg and rpm, 1.0.0~rc.1 precedes 1.0.0.
    package_version=$(echo "$version" | tr - '~')
}

# Exports SOURCE_DATE_EPOCH, the time of every file in a release. By default it is that of the commit.
set_source_date() {
    if [ -z "${SOURCE_DATE_EPOCH:-}" ]; then
        archived=$(sed -n 's/^node-date: \([0-9]\)/\1/p' "$top/.git_archival.txt")
        if [ -n "$archived" ]; then
            SOURCE_DATE_EPOCH=$(date -d "$archived" +%s)
        elif [ -e "$top/.git" ]; then
            SOURCE_DATE_EPOCH=$(checkout_git log -1 --no-show-signature --format=%ct)
        else
            SOURCE_DATE_EPOCH=$(stat -c %Y "$top/Cargo.lock")
        fi
    fi
    export SOURCE_DATE_EPOCH
}

# Whoever runs the scripts of a checkout already trusts it, also if another user owns it.
checkout_git() {
    git -c safe.directory="$top" -C "$top" "$@"
}

# Prints what symbols depend on, besides the source. If one of these changes, a PGO profile matches few functions.
pgo_inputs() {
    rustc --version
    (cd "$top" && sha256sum Cargo.toml Cargo.lock)
}

# check_pgo_profile FILE: fails unless scripts/pgo-profile wrote the file for this toolchain and these dependencies.
check_pgo_profile() {
    [ -f "$1" ] || fail "$1 does not exist"
    recorded=$(tar -xzOf "$1" inputs 2> /dev/null) || fail "$1 is not a profile from scripts/pgo-profile"
    [ "$recorded" = "$(pgo_inputs)" ] ||
        fail "$1 was recorded with another version of Rust, Cargo.toml or Cargo.lock; run make pgo-profile"
}

# components_of BINARY: prints the list that scripts/build-dist left beside it, or else what this machine would link.
components_of() {
    if [ -e "$1.components.json" ]; then
        cat "$1.components.json"
    else
        "$top/scripts/components" "$(architecture_of "$1")"
    fi
}

# notices COMPONENTS...: prints the third-party notices for these files of scripts/components.
notices() {
    jq -rs -f "$top/packaging/notices.jq" "$@"
}

# install_files BINARY ROOT ZSH_DIRECTORY: installs what the deb and the rpm both contain, and sets the variables of
# set_architecture and read_version. Manual pages and completions do not depend on the architecture, and come from
# $HOST_ISOPOD if that is set.
install_files() {
    arch=$(architecture_of "$1")
    set_architecture "$arch"
    host_isopod=${HOST_ISOPOD:-$(realpath "$1")}
    read_version "$host_isopod"
    set_source_date

    install -D -m 755 "$1" "$2/usr/bin/isopod"
    install -D -m 644 -t "$2/usr/lib/systemd/system" "$top/packaging/isopod.service" \
        "$top/packaging/isopod-agent.service" "$top/packaging/isopod-clusters.service" \
        "$top/packaging/isopod-runtime.service"
    install -D -m 644 -t "$2/usr/lib/systemd/user" "$top/packaging/isopod-clusters.service"
    # Both files may contain secrets.
    install -D -m 600 "$top/packaging/isopod.yaml" "$2/etc/isopod.yaml"
    install -D -m 600 "$top/packaging/isopod-agent.default" "$2/etc/default/isopod-agent"

    mkdir -p "$2/usr/share/doc/isopod" "$2/usr/share/bash-completion/completions" "$2/$3" \
        "$2/usr/share/fish/vendor_completions.d"
    components_of "$1" > "$work/components.json"
    notices "$work/components.json" > "$2/usr/share/doc/isopod/THIRD-PARTY-NOTICES"
    "$host_isopod" man-pages "$2/usr/share/man/man1"
    gzip -9n "$2"/usr/share/man/man1/*
    "$host_isopod" completion bash > "$2/usr/share/bash-completion/completions/isopod"
    "$host_isopod" completion zsh > "$2/$3/_isopod"
    "$host_isopod" completion fish > "$2/usr/share/fish/vendor_completions.d/isopod.fish"
}

# set_times DIRECTORY: dpkg-deb and rpmbuild only limit times, so a file that is older than the commit would keep its own.
set_times() {
    find "$1" -exec touch -h -d "@$SOURCE_DATE_EPOCH" {} +
}
