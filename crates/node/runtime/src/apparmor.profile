# What containers may do that name no AppArmor profile: all that capabilities and the filter of system calls leave them,
# but to mount, to change the machine's kernel through /proc and /sys, and to touch processes outside of containers.
profile isopod-default flags=(attach_disconnected,mediate_deleted) {
  capability,
  network,
  file,
  umount,
  unix,

  # The node signals and inspects containers under any profile of its own, which decides whether it may.
  signal (receive),
  ptrace (tracedby,readby),
  # Containers reach each other as far as their namespaces let them. In a user namespace, the kernel may stack this
  # profile with the runtime's.
  signal (send) peer=isopod-default,
  signal (send) peer=isopod-default//&*,
  signal (send) peer=*//&isopod-default,
  ptrace (trace,read) peer=isopod-default,
  ptrace (trace,read) peer=isopod-default//&*,
  ptrace (trace,read) peer=*//&isopod-default,

  deny mount,

  deny /proc/{kcore,kmem,mem,sysrq-trigger} rwklx,
  deny /proc/{acpi,asound,bus,fs,irq,scsi}/** wklx,
  deny /proc/sys/{abi,debug,dev,vm}/** wklx,
  deny /proc/sys/fs/[^m]** wklx,
  # Shared memory, messages and names of hosts are the pod's own.
  deny /proc/sys/kernel/{[^dhms]*,dm*,ha*,hot*,hu*,ma*,mo*,s[^eh]*,se[^m]*}{,/**} wklx,

  deny /sys/firmware/** rwklx,
  deny /sys/{block,bus,class,dev,devices,hypervisor,kernel,module,power}/** wklx,
  deny /sys/fs/[^c]** wklx,
}
