#!/bin/bash
# The init process of the User-Mode Linux guest (scripts/uml.ts). Sets up mounts and modules, then runs $PAYLOAD.
set -e
export PATH=/usr/local/sbin:/usr/local/bin:/usr/sbin:/usr/bin:/sbin:/bin HOME=/root LC_ALL=C
mount -t proc proc /proc
# Power off on any exit, because the kernel panics when init exits.
trap 'sync; echo o > /proc/sysrq-trigger; sleep 5' EXIT
mount -t sysfs sys /sys
mount -t tmpfs tmpfs /run
mkdir -p /run/tmp /run/netns /run/lock /run/modules/lib/modules /run/bin
ip link set lo up
# Give the kernel a modprobe that knows the module directory, so that it can load modules on demand.
release=$(uname -r)
ln -s "/usr/lib/uml/modules/$release" "/run/modules/lib/modules/$release"
printf '#!/bin/sh\nexec /sbin/modprobe -S %s -d /run/modules "$@"\n' "$release" > /run/bin/modprobe
chmod 755 /run/bin/modprobe
echo /run/bin/modprobe > /proc/sys/kernel/modprobe
# This kernel's nf_tables lacks the ip family, so use iptables-legacy.
for tool in iptables iptables-restore iptables-save ip6tables ip6tables-restore ip6tables-save; do
  ln -s /usr/sbin/xtables-legacy-multi /run/bin/$tool
done
export PATH=/run/bin:$PATH XTABLES_LOCKFILE=/run/xtables.lock TMPDIR=/run/tmp
if [ -n "${HAS_LAB:-}" ]; then
  mount -t cgroup2 cgroup2 /sys/fs/cgroup
  # hostfs cannot be an overlay's upper layer. The lab cannot be under /run either, which each of its hosts replaces.
  mount -t tmpfs -o size=75% tmpfs /mnt
  export SHOAL_LAB_DIR=/mnt/lab SHOAL_LAB_HANG_MS=400000
  # For the same reason, the lab's hosts do not see /run/bin. The overlay keeps the machine's /etc unchanged.
  mkdir /mnt/etc /mnt/etc-work
  mount -t overlay -o lowerdir=/etc,upperdir=/mnt/etc,workdir=/mnt/etc-work overlay /etc
  for tool in /run/bin/ip*tables*; do ln -sf /usr/sbin/xtables-legacy-multi "/etc/alternatives/${tool##*/}"; done
  # Swarm's load balancer namespaces inherit this setting from the first namespace, where no engine runs to enable it.
  echo 1 > /proc/sys/net/ipv4/ip_forward
  # The engine runs the real modprobe, which does not find these modules.
  for module in ip_tables ip6_tables overlay br_netfilter vxlan ip_vs ip_vs_rr xt_ipvs; do modprobe $module; done
fi
# shellcheck source=/dev/null
. "$PAYLOAD" || true
echo "UML DONE"
