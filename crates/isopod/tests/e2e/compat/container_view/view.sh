#!/bin/sh
# Prints what a container's process sees, without what differs between any two runs.
# usage: view.sh main|exec

process() {
    tr '\0' '\n' < /proc/$$/environ | sort | sed 's/^/env /'
    grep -E '^(Umask|Uid|Gid|Groups|Cap|NoNewPrivs|Seccomp:)' /proc/$$/status
    # containerd inherits an ignored real-time signal from the test.
    sed -n 's/^SigIgn:.*\(.......\)$/ignored signals \1/p' /proc/$$/status
    cat /proc/$$/limits
    echo "oom_score_adj $(cat /proc/$$/oom_score_adj), directory $PWD"
    sed 's/^/cgroup /' /proc/$$/cgroup
    for fd in 0 1 2; do stat -Lc "fd $fd %F %a" /proc/$$/fd/$fd; done
}

container() {
    # Mount point, type, options, propagation; the root of cgroups and the options of virtual filesystems.
    awk '{
        for (i = 7; $i != "-"; i++) { sub(/:.*/, "", $i); tags = tags " " $i }
        type = $(i + 1)
        more = (type ~ /^cgroup/ ? " " $4 : "") (type ~ /^(cgroup|tmpfs|devpts|proc|mqueue)/ ? " " $(i + 3) : "")
        print "mount", $5, type, $6 more tags
        tags = ""
    }' /proc/self/mountinfo
    find /dev -xdev ! -type l | sort | busybox xargs stat -c 'device %n %F %a %u:%g %t:%T'
    find /dev /sys/fs/cgroup -maxdepth 1 -type l | sort | busybox xargs stat -c 'link %N'
    stat -c 'file %n %F %a %u:%g' / /etc/hostname /etc/hosts /etc/resolv.conf /var/run/secrets/*/* "$PWD"
    hostname
    cat /etc/hostname /etc/hosts /etc/resolv.conf
    cd /proc/sys && grep . net/ipv4/ip_unprivileged_port_start net/ipv4/ping_group_range net/ipv4/tcp_syncookies \
        kernel/shm_rmid_forced kernel/domainname
    # cgroup v2 does not list the device rules. These are null, kmsg, tun and a disk that does not exist.
    for device in 'c 1 3' 'c 1 11' 'c 10 200' 'b 240 0'; do
        echo "open $device: $( (busybox mknod /dev/probe $device && : < /dev/probe) 2>&1 | sed 's/.*: //')"
        rm -f /dev/probe
    done
    cd /sys/fs/cgroup || return
    grep -s . cpu/cpu.shares cpu/cpu.cfs_period_us cpu/cpu.cfs_quota_us memory/memory.limit_in_bytes \
        memory/memory.memsw.limit_in_bytes pids/pids.max
    grep -s . devices/devices.list | sort
    echo "the node's cgroups: $(find . -maxdepth 2 -name kubepods | grep -c -m1 .)"
    # Every setting of the container's cgroup v2, which a privileged container finds below the node's.
    own=.$(sed -n 's/^0:://p' /proc/$$/cgroup)
    [ -e cgroup.controllers ] && cd "$own" || return
    stat -c 'own cgroup %a %u:%g' . cgroup.procs
    grep -s '' cgroup.controllers cgroup.subtree_control cgroup.type cgroup.max.* cpu.idle cpu.max* cpu.weight cpuset.cpus \
        cpuset.mems io.max io.weight memory.high memory.low memory.min memory.max memory.oom.group \
        memory.swap.high memory.swap.max pids.max
}

if [ "$1" = exec ]; then view=process; else view='process; container'; fi
eval "$view" 2>&1 | sed -E 's/[0-9a-f]{64}/ID/; s/pod[0-9a-f-]{36}/podUID/; s/^10\.42\.[0-9.]+/IP/'
echo end
[ "$1" = exec ] || exec sleep 1000
