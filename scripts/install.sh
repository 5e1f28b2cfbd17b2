#!/bin/sh
# Installs the shoal binary and its systemd unit on a host that runs Docker Engine.
#
# Usage:
#   install.sh [--binary FILE | --url URL] [--sha256 HEX]   Check the host, install shoal and start the agent
#   install.sh --check                                      Check the host without installing anything
#   install.sh --uninstall [--force] [--purge]              Stop the agent and remove shoal
#
# Options:
#   --binary FILE        Install this binary (default: shoal next to this script, or dist/shoal in a checkout)
#   --url URL            Download the binary with curl
#   --sha256 HEX         Verify the binary's SHA-256 checksum; recommended with --url
#   --default-socket     Serve the cluster API on /var/run/docker.sock, so that docker works without DOCKER_HOST.
#                        Later installations keep this setting
#   --no-default-socket  Return /var/run/docker.sock to the engine
#   --beside-swarm       Accept an engine that is in a Docker Swarm, to move its stacks with "shoal import"
#   --no-start           Install without starting the agent
#   --root DIR           Install into DIR, for building an image; skips the host check and starts nothing
#   --force              With --uninstall: proceed even if the node is in a cluster, deleting its containers and state
#   --purge              With --uninstall: also delete your settings and keys in /etc/shoal
#
# To upgrade, run the installer again. It replaces the binary and restarts the agent; containers keep running and
# traffic keeps flowing. If the agent fails to start or exits within 10 s, the installer restores the previous binary
# and units. The script needs only a POSIX shell.
#
# On a host with the Debian package, the script checks the host and starts the package's agent. It does not replace
# or remove the package's files.
set -eu
# These variables would change how the Bun runtime in the binary behaves.
unset BUN_BE_BUN BUN_OPTIONS

root=
binary=
url=
sha256=
action=install
start=1
force=0
purge=0
default_socket=as_it_is
beside_swarm=0

fail() { echo "install: $*" >&2; exit 1; }
need_value() { [ $# -ge 2 ] || fail "$1 needs a value"; }
while [ $# -gt 0 ]; do
  case $1 in
    --binary) need_value "$@"; binary=$2; shift ;;
    --url) need_value "$@"; url=$2; shift ;;
    --sha256) need_value "$@"; sha256=$2; shift ;;
    --root) need_value "$@"; root=${2%/}; shift ;;
    --check) action=check ;;
    # For the Debian package; see scripts/release/DESIGN.md.
    --package-units | --package-configure | --package-remove) action=${1#--} ;;
    --uninstall) action=uninstall ;;
    --default-socket) default_socket=cluster ;;
    --no-default-socket) default_socket=engine ;;
    --beside-swarm) beside_swarm=1 ;;
    --no-start) start=0 ;;
    --force) force=1 ;;
    --purge) purge=1 ;;
    -h | --help) sed -n '2,/^set -eu/{/^set/d;s/^# \{0,1\}//;p}' "$0"; exit 0 ;;
    *) fail "unknown option $1; see --help" ;;
  esac
  shift
done

# Installed files and the agent's directories.
local_program=/usr/local/bin/shoal
local_unit=/etc/systemd/system/shoal.service
local_socket_unit=/etc/systemd/system/shoal-socket.service
package_script=/usr/share/shoal/install.sh
if [ -e "$root$package_script" ]; then
  packaged=1 program=/usr/bin/shoal
  unit=/usr/lib/systemd/system/shoal.service socket_unit=/usr/lib/systemd/system/shoal-socket.service
else
  packaged=0 program=$local_program
  unit=$local_unit socket_unit=$local_socket_unit
fi
enabled=/etc/systemd/system/multi-user.target.wants/shoal.service
socket_enabled=/etc/systemd/system/multi-user.target.wants/shoal-socket.service
# The binary writes these units itself.
own_unit_dir=/usr/local/lib/systemd/system
own_units="$own_unit_dir/shoal-standby.socket $own_unit_dir/shoal-standby.service $own_unit_dir/shoal-stop-order.service
  $own_unit_dir/shoal.service.d/10-shoal.conf $own_unit_dir/shoal-socket-.scope.d/10-shoal.conf"
# The engine's socket while docker.sock serves the cluster API.
engine_socket=/run/docker-engine.sock
state=/var/lib/shoal
sockets=/run/shoal
# Only the user writes to these directories: agent.env, certificates, secrets and unit overrides.
settings=/etc/shoal
changes=$local_unit.d
# By default, systemd-networkd deletes other programs' routing rules whenever it restarts.
networkd=/usr/lib/systemd/systemd-networkd
networkd_settings=/etc/systemd/networkd.conf.d/shoal.conf
bash_completion=/usr/local/share/bash-completion/completions/shoal
zsh_completion=/usr/local/share/zsh/site-functions/_shoal
fish_completion=/usr/local/share/fish/vendor_completions.d/shoal.fish
man_page=/usr/local/share/man/man1/shoal.1

has() { PATH="$PATH:/usr/sbin:/sbin" command -v "$1" >/dev/null 2>&1; }
runs_systemd() { [ -z "$root" ] && [ -d /run/systemd/system ] && has systemctl; }
# True if this script installed shoal here. The package leaves only a symbolic link at this path.
has_local_installation() { [ -f "$root$local_program" ] && [ ! -L "$root$local_program" ]; }

# ---- host requirements ----------------------------------------------------------------------------
problems=0
cluster_ports="2377/tcp 4789/udp"
init_flags=
good() { printf '  ok       %s\n' "$1"; }
bad() { printf '  MISSING  %s: %s\n' "$1" "$2"; problems=$((problems + 1)); }
note() { printf '  note     %s\n' "$1"; }

check_tool() { # command, package
  if has "$1"; then good "$1"; else bad "$1" "install package $2"; fi
}

# Runs a command in a temporary network namespace, so that it leaves nothing behind on the host.
probe() { # name, hint, command…
  name=$1 hint=$2; shift 2
  if output=$(PATH="$PATH:/usr/sbin:/sbin" unshare --net -- "$@" 2>&1); then good "$name"
  else bad "$name" "$hint ($(printf '%s' "$output" | head -n 1))"; fi
}

check_engine() {
  socket=/run/docker.sock
  if [ -S $engine_socket ]; then socket=$engine_socket; fi
  if ! has docker; then
    bad "docker" "install package docker.io (Debian, Ubuntu) or docker-ce"
    return
  fi
  version=$(docker -H unix://$socket version -f '{{.Server.Version}}' 2>/dev/null || true)
  if [ -z "$version" ]; then
    bad "Docker Engine" "no response on $socket; start it: systemctl enable --now docker"
    return
  fi
  major=${version%%.*}
  rest=${version#*.}
  minor=${rest%%.*}
  if [ "$major" -gt 20 ] || { [ "$major" = 20 ] && [ "$minor" -ge 10 ]; }; then good "Docker Engine $version"
  else bad "Docker Engine 20.10 or later" "found $version; upgrade it"; fi
  case $(docker -H unix://$socket info -f '{{.Swarm.LocalNodeState}} {{.LiveRestoreEnabled}}' 2>/dev/null) in
    inactive\ true) ;;
    inactive\ *) note "live-restore is disabled: restarting Docker will stop all containers" ;;
    *) check_swarm ;;
  esac
  case $(docker -H unix://$socket info -f '{{json .}}' 2>/dev/null) in
    *'"FirewallBackend":{"Driver":"nftables'*)
      bad "Docker's iptables firewall backend" "the nftables backend drops traffic from other nodes; \
set \"firewall-backend\": \"iptables\" in /etc/docker/daemon.json and restart Docker" ;;
  esac
  if has firewall-cmd && firewall-cmd --state >/dev/null 2>&1; then
    check_firewalld_devices
    check_firewalld_ports
  fi
}

# The ports and the pool are those of agent/platform/host/beside-swarm.ts. An upgrade needs no --beside-swarm.
check_swarm() {
  if [ $beside_swarm = 0 ] && [ ! -e $state/node.json ]; then
    bad "Docker Engine with swarm mode off" "add --beside-swarm to run shoal next to Swarm, then move the stacks with \
\"shoal import\" (shoal help migration). Do not leave Swarm first: that deletes its secrets, configs \
and service definitions"
    return
  fi
  cluster_ports="2387/tcp 4799/udp"
  init_flags=" --listen-addr 0.0.0.0:2387 --data-path-port 4799 --default-addr-pool 10.208.0.0/12"
  note "the engine is in a Docker Swarm, so shoal needs its own ports between the hosts: $cluster_ports"
  note "Swarm does not allow live-restore: until you enable it, restarting Docker will stop all containers"
  if [ $default_socket = cluster ] || [ -S $engine_socket ]; then
    note "docker.sock serves shoal, which hides Swarm from the docker CLI and from containers that mount the socket; \
to reach Swarm, use docker -H unix://$engine_socket"
  fi
}

# Checks the zone of the default route's interface. Zones that match other hosts by source address are not checked.
check_firewalld_ports() {
  device=$(ip -4 route show default 2>/dev/null | sed -n 's/.* dev \([^ ]*\).*/\1/p' | head -n 1)
  zone=$(firewall-cmd "--get-zone-of-interface=$device" 2>/dev/null) || zone=$(firewall-cmd --get-default-zone)
  [ "$(firewall-cmd --permanent "--zone=$zone" --get-target 2>/dev/null)" != ACCEPT ] || return 0
  closed=
  for port in $cluster_ports; do
    firewall-cmd "--zone=$zone" "--query-port=$port" >/dev/null 2>&1 || closed="$closed --add-port=$port"
  done
  [ -n "$closed" ] || return 0
  note "firewalld blocks the cluster's ports; to open them, run: firewall-cmd --permanent --zone=$zone$closed \
&& firewall-cmd --reload"
}

# Traffic from other nodes arrives on shoal's interfaces, which firewalld puts in its default zone.
check_firewalld_devices() {
  for device in shmesh shmeshe; do
    case $(firewall-cmd --get-zone-of-interface=$device 2>/dev/null) in
      trusted | docker) continue ;;
    esac
    remedy="run: firewall-cmd --permanent --zone=trusted --add-interface=$device && firewall-cmd --reload"
    # Engine 27 and later add a firewalld policy that lets other zones reach their bridges, but not the host's ports.
    if [ "$major" -lt 27 ]; then
      bad "firewalld zone that allows traffic from $device to containers" "$remedy"
    else
      note "firewalld blocks shoal's internal ports on $device; to open them, $remedy"
    fi
  done
}

# The binary needs 64-bit glibc. A 64-bit kernel is not enough, because it can run a 32-bit distribution.
check_loader() {
  case $(uname -m) in
    x86_64) loader=/lib64/ld-linux-x86-64.so.2 ;;
    aarch64) loader=/lib/ld-linux-aarch64.so.1 ;;
    *) return 0 ;;
  esac
  if [ -e $loader ]; then return 0; fi
  for musl in /lib/ld-musl-*; do
    [ -e "$musl" ] || continue
    bad "a distribution with glibc" "this is a musl distribution, such as Alpine, which shoal does not support"
    return 0
  done
  bad "64-bit programs" "this is a 32-bit system on a 64-bit kernel: install its 64-bit edition"
}

cpu_hint="in a virtual machine, change the CPU type from qemu64 or kvm64 to host or x86-64-v2"

# The x86-64 binary crashes with SIGILL on a CPU below level x86-64-v2. Linux calls SSE3 "pni".
check_cpu() {
  [ "$(uname -m)" = x86_64 ] || return 0
  flags=$(grep -m 1 '^flags' /proc/cpuinfo 2>/dev/null) || return 0
  absent=
  for flag in cx16 lahf_lm popcnt pni ssse3 sse4_1 sse4_2; do
    case "$flags " in *" $flag "*) ;; *) absent="$absent $flag" ;; esac
  done
  if [ -z "$absent" ]; then good "CPU: x86-64-v2"
  else bad "CPU: x86-64-v2" "this CPU lacks$absent; $cpu_hint"; fi
}

# nftables is optional: without it, the load balancer falls back to iptables.
check_nftables() {
  instead="shoal will use iptables, which is slower to update with many services"
  what="nftables with nat, numgen, maps and conntrack zones"
  if ! has nft; then note "nft not found: $instead; install package nftables"
  elif PATH="$PATH:/usr/sbin:/sbin" unshare --net -- sh -c 'nft -f - <<E
table inet p {
  map z { typeof ether saddr : ct zone; }
  chain a { type filter hook prerouting priority raw
    ct original zone set ether saddr map @z
    fib daddr type local accept
  }
  chain b { type nat hook prerouting priority dstnat
    tcp dport 80 dnat ip to numgen random mod 2 map { 0 : 192.0.2.1, 1 : 192.0.2.2 }
  }
  chain c { type nat hook postrouting priority srcnat; masquerade; }
  chain d { type filter hook forward priority mangle
    tcp flags & (syn | rst) == syn tcp option maxseg size set rt mtu
  }
}
E' >/dev/null 2>&1; then good "kernel: $what"
  else note "the kernel lacks $what: $instead"; fi
}

check_host() {
  echo "Checking this host:"
  [ "$(uname -s)" = Linux ] || bad "Linux" "this is $(uname -s)"
  case $(uname -m) in
    x86_64 | aarch64) good "$(uname -s) $(uname -r) on $(uname -m)" ;;
    *) bad "x86_64 or aarch64" "this is $(uname -m)" ;;
  esac
  check_cpu
  check_loader
  [ "$(id -u)" = 0 ] || bad "root" "run as root"
  check_engine
  check_tool iptables iptables
  check_tool ip iproute2
  check_tool bridge iproute2
  check_tool sysctl procps
  check_tool modprobe kmod
  if ! mount --help 2>&1 | grep -q -e --namespace; then
    note "mount is too old to keep new disks out of running tasks; install util-linux 2.33 or later"
  fi
  if has rsync; then good rsync
  else note "rsync not found: volumes cannot move to or from this host; install package rsync"; fi
  if ! has unshare; then bad unshare "install package util-linux"; return; fi
  [ "$(id -u)" = 0 ] || return 0
  modules="install package linux-image-$(dpkg --print-architecture 2>/dev/null || echo amd64) (Debian)"
  modules="$modules or linux-modules-extra-$(uname -r) (Ubuntu)"
  probe "kernel: vxlan" "$modules" ip link add p0 type vxlan id 1 dstport 4789 nolearning
  probe "kernel: bridge" "$modules" ip link add p0 type bridge
  probe "kernel: veth" "$modules" ip link add p0 type veth peer name p1
  if ! has iptables; then return; fi
  check_nftables
  probe "kernel: iptables filter and nat" "$modules" sh -c 'iptables -t nat -S >/dev/null && iptables -S >/dev/null &&
    iptables -t nat -A PREROUTING -p tcp -m addrtype --dst-type LOCAL -m statistic --mode random --probability 0.5 \
      -j DNAT --to-destination 192.0.2.1'
  bridges=/proc/sys/net/bridge/bridge-nf-call
  if [ ! -e $bridges-iptables ] && has modprobe && modprobe -q br_netfilter 2>/dev/null; then
    # Loading the module turns on filtering for every bridge, including those of virtual machines. Turn it off
    # again: shoal enables it only on its own bridges.
    for family in iptables ip6tables arptables; do echo 0 >$bridges-$family; done 2>/dev/null || true
  fi
  if [ -e $bridges-iptables ]; then good "kernel: br_netfilter"
  else note "br_netfilter not found: tasks will see their node's address instead of the client's; $modules"; fi
}

# ---- the binary -----------------------------------------------------------------------------------
find_binary() {
  here=$(cd "$(dirname "$0")" && pwd)
  if [ -n "$url" ]; then
    has curl || fail "curl not found: install package curl"
    binary=$work/shoal
    curl -fL --retry 3 -o "$binary" "$url" || fail "failed to download $url"
  elif [ -z "$binary" ]; then
    for candidate in "$here/shoal" "$here/../dist/shoal"; do
      if [ -f "$candidate" ]; then binary=$candidate; break; fi
    done
    if [ -z "$binary" ] && [ $packaged = 1 ]; then binary=$root$program; fi
    [ -n "$binary" ] || fail "no binary found: pass --binary FILE or --url URL, or run bun scripts/build.ts"
  fi
  [ -f "$binary" ] || fail "$binary not found"
  if [ -n "$sha256" ]; then
    found=$(sha256sum "$binary" | cut -d' ' -f1)
    [ "$found" = "$sha256" ] || fail "$binary has the checksum $found, not $sha256"
  fi
}

write_unit() { # file
  cat > "$1" <<UNIT
[Unit]
Description=Shoal cluster agent
Documentation=man:shoal(1)
After=network-online.target docker.service
Wants=network-online.target docker.service
# Never stop restarting the agent. Containers keep running while it is down.
StartLimitIntervalSec=0

[Service]
Type=notify
# A read of a network file system whose server is away holds a thread. The default is one for each core.
Environment=UV_THREADPOOL_SIZE=16
# Optional settings, such as SHOAL_MESH_BACKEND=iptables. See "shoal help configuration".
EnvironmentFile=-/etc/shoal/agent.env
ExecStart=$program agent
Restart=always
RestartSec=1
TimeoutStartSec=120
TimeoutStopSec=30
# Heartbeats must not be late when tasks use all of the CPU.
Nice=-10
OOMScoreAdjust=-500
LimitNOFILE=1048576
# A core dump would contain the cluster's keys.
LimitCORE=0
TasksMax=infinity
# Stop only the agent. Its helper processes keep the mounted API sockets open.
KillMode=process
# These variables would reconfigure the Bun runtime in the binary.
UnsetEnvironment=BUN_BE_BUN BUN_OPTIONS BUN_INSPECT BUN_INSPECT_PRELOAD BUN_INSTALL
UnsetEnvironment=NODE_OPTIONS NODE_EXTRA_CA_CERTS NODE_TLS_REJECT_UNAUTHORIZED
StateDirectory=shoal
StateDirectoryMode=0700
RuntimeDirectory=shoal
RuntimeDirectoryMode=0755
RuntimeDirectoryPreserve=yes

[Install]
WantedBy=multi-user.target
UNIT
}

# ---- the default Docker socket --------------------------------------------------------------------
write_socket_unit() { # file
  cat > "$1" <<UNIT
[Unit]
Description=Shoal cluster API on the default Docker socket
Documentation=man:shoal(1)
# Start before Docker, so that containers started at boot mount the cluster's socket.
After=docker.socket
Before=docker.service

[Service]
Type=oneshot
RemainAfterExit=yes
ExecStart=$program host-socket
ExecStop=$program host-socket --release
# This works even if the binary is broken: the socket's helper process sees the removal and restores docker.sock.
ExecStopPost=/bin/rm -f /run/shoal/host.sock
KillMode=process
TimeoutStartSec=30
UnsetEnvironment=BUN_BE_BUN BUN_OPTIONS BUN_INSPECT BUN_INSPECT_PRELOAD BUN_INSTALL
UnsetEnvironment=NODE_OPTIONS NODE_EXTRA_CA_CERTS NODE_TLS_REJECT_UNAUTHORIZED

[Install]
WantedBy=multi-user.target
UNIT
}

settle_default_socket() {
  # The package always contains the unit, so there the setting is whether the unit is enabled.
  if [ $packaged = 1 ]; then setting=$socket_enabled; else setting=$socket_unit; fi
  if [ $default_socket = as_it_is ] && [ -e "$root$setting" ]; then default_socket=cluster; fi
  case $default_socket in
    engine) release_default_socket; return 0 ;;
    as_it_is) return 0 ;;
  esac
  if [ $packaged = 0 ]; then
    write_socket_unit "$root$socket_unit.new"
    mv -f "$root$socket_unit.new" "$root$socket_unit"
    echo "  $root$socket_unit"
  fi
  if [ -n "$root" ]; then
    [ $start = 0 ] || link_unit $socket_unit $socket_enabled
  elif runs_systemd; then
    systemctl daemon-reload
    if [ $start = 0 ]; then
      echo "To serve the cluster API on docker.sock, run: systemctl enable --now shoal-socket"
      return 0
    fi
    systemctl enable --quiet shoal-socket
    systemctl restart shoal-socket ||
      fail "failed to serve the cluster API on docker.sock; see: journalctl -u shoal-socket -n 50"
  elif [ $start = 1 ]; then
    "$program" host-socket || fail "failed to serve the cluster API on docker.sock; it still serves the engine"
    echo "systemd not found: configure your init system to run \"shoal host-socket\" at boot, before dockerd."
  fi
}

release_default_socket() {
  if [ -z "$root" ]; then
    if runs_systemd; then systemctl disable --now --quiet shoal-socket 2>/dev/null || true; fi
    if [ -S $engine_socket ] && [ -x $program ]; then $program host-socket --release || true; fi
    rm -f $sockets/host.sock
  fi
  rm -f "$root$local_socket_unit" "$root$local_socket_unit.new" "$root$socket_enabled"
}

# ---- install --------------------------------------------------------------------------------------
begin_installation() {
  work=$(mktemp -d)
  can_roll_back=0
  trap 'if [ $can_roll_back = 1 ]; then roll_back; fi; rm -rf "$work"' EXIT
  trap 'exit 1' HUP INT PIPE TERM
}

install_all() {
  begin_installation
  find_binary
  if [ -z "$root" ]; then
    check_host
    [ $problems = 0 ] || fail "missing requirements: $problems (listed above); nothing was installed"
  fi
  stage_binary
  if runs_systemd && [ $start = 1 ]; then
    rm -f $program.previous
    if [ $packaged = 0 ] && [ -e $program ]; then ln $program $program.previous; fi
    save_installation
  fi
  install_files
  if [ -z "$root" ]; then start_agent
  elif [ $start = 1 ]; then link_unit $unit $enabled; fi
  if [ $packaged = 1 ]; then adopt_local_binary; else install_documentation; fi
  settle_default_socket
  [ -n "$root" ] || show_next_steps
}

show_next_steps() {
  if [ $default_socket != cluster ]; then
    echo "To point the docker CLI at shoal, run:"
    echo "  export DOCKER_HOST=unix:///run/shoal/docker.sock"
  fi
  [ ! -e $state/node.json ] || return 0
  echo "Create a cluster with \"docker swarm init$init_flags\", or join one with \"docker swarm join\"."
}

stage_binary() {
  mkdir -p "$root${program%/*}" "$root${unit%/*}"
  # Copy and then rename: a running binary cannot be overwritten, and a partial copy must never replace it.
  new=$root$program.new
  cp "$binary" "$new"
  chmod 755 "$new"
  if [ -n "$root" ] && [ $packaged = 0 ]; then return 0; fi
  status=0
  version=$("$new" --version) || status=$?
  if [ $status != 0 ] || [ $packaged = 1 ]; then rm -f "$new"; fi
  case $status in
    0) if [ $packaged = 1 ]; then require_package_version; else echo "Installing shoal $version"; fi ;;
    132) fail "$binary uses an instruction that this CPU lacks; $cpu_hint. Nothing was installed" ;;
    *) fail "$binary does not run on this $(uname -m) host (exit code $status); nothing was installed" ;;
  esac
}

install_files() {
  if [ $packaged = 1 ]; then adopt_local_units
  else
    mv -f "$new" "$root$program"
    write_unit "$root$unit.new"
    mv -f "$root$unit.new" "$root$unit"
  fi
  if [ -e "$root$networkd" ]; then
    mkdir -p "$root${networkd_settings%/*}"
    printf '[Network]\nManageForeignRoutingPolicyRules=no\n' > "$root$networkd_settings"
    echo "  $root$networkd_settings"
  fi
  mkdir -p "$root$state"
  chmod 700 "$root$state"
  echo "  $root$program"
  echo "  $root$unit"
  write_own_units
  echo "  $root$state"
  if [ -e "$root$settings/agent.env" ]; then echo "  $root$settings/agent.env (existing settings, kept)"; fi
}

# A release archive has these files next to the binary. The binary can also print its completions.
install_documentation() {
  remove_documentation
  from=$(dirname "$binary")
  for pair in bash:$bash_completion zsh:$zsh_completion fish:$fish_completion; do
    shell=${pair%%:*}
    if [ -f "$from/completions/shoal.$shell" ]; then cp "$from/completions/shoal.$shell" "$work/completion"
    else "$root$program" completion "$shell" >"$work/completion" 2>/dev/null </dev/null || continue; fi
    if grep -q __complete "$work/completion"; then install_document "$work/completion" "${pair#*:}"; fi
  done
  if [ -f "$from/man/shoal.1" ]; then install_document "$from/man/shoal.1" $man_page; fi
}

install_document() { # source, destination
  if install -D -m 644 "$1" "$root$2"; then echo "  $root$2"
  else echo "install: failed to write $root$2; shoal works without it" >&2; fi
}

remove_documentation() {
  rm -f "$root$bash_completion" "$root$zsh_completion" "$root$fish_completion" "$root$man_page"
}

# The agent also writes these units when it starts. That covers an image for another architecture.
write_own_units() {
  if [ -z "$root" ] && ! runs_systemd; then return 0; fi
  if "$root$program" systemd check >/dev/null 2>&1; then "$root$program" systemd write-units "$root/"
  else remove_own_units; fi
}

remove_own_units() {
  if runs_systemd; then systemctl stop shoal-standby.socket shoal-stop-order.service 2>/dev/null || true; fi
  for file in $own_units; do
    rm -f "$root$file"
    case $file in *.d/*) rmdir "$root${file%/*}" 2>/dev/null || true ;; esac
  done
}

# True while systemd's standby socket stands in for the agent's.
# shellcheck disable=SC3013 # Every common shell supports -ef.
is_on_standby() { [ $sockets/docker.sock -ef $sockets/standby.sock ]; }

# Does the work of "systemctl enable", which is not available while building an image.
link_unit() { # unit, link
  mkdir -p "$root${2%/*}"
  ln -sf "$1" "$root$2"
}

start_agent() {
  if ! runs_systemd; then
    echo "systemd not found: configure your init system to run \"shoal agent\" as root and always restart it."
    return 0
  fi
  systemctl daemon-reload
  if [ $start = 0 ]; then
    echo "To start the agent, run: systemctl enable --now shoal"
    return 0
  fi
  systemctl enable --quiet shoal
  restart_agent
}

restart_agent() {
  started_at=$(date +%s)
  systemctl restart shoal 2>/dev/null || fail_with_log "the agent failed to start"
  if [ -e $program.previous ] || { [ $packaged = 1 ] && has_local_installation; }; then
    echo "Checking that the agent keeps running for 10 s"
    pid=$(agent_pid)
    for _ in 1 2 3 4 5 6 7 8 9 10; do
      sleep 1
      if [ "$pid" = 0 ] || [ "$(agent_pid)" != "$pid" ]; then fail_with_log "the agent exited after it started"; fi
    done
  fi
  can_roll_back=0
  rm -f $program.previous
  # The proxy may still be the fallback for a broken binary.
  systemctl try-restart shoal-standby.service 2>/dev/null || true
}

agent_pid() { systemctl show --value --property=MainPID shoal; }

fail_with_log() {
  journalctl --unit=shoal --since="@$started_at" --lines=10 --output=cat --no-pager >&2 || true
  fail "$1; for the full log, run: journalctl -u shoal"
}

# ---- rollback -------------------------------------------------------------------------------------
saved_files="$local_unit $enabled $local_socket_unit $socket_enabled $networkd_settings $own_units"

# The caller keeps the old binary as $program.previous.
save_installation() {
  for file in $saved_files; do
    [ -e "$file" ] || continue
    mkdir -p "$work${file%/*}"
    cp -Pp "$file" "$work$file"
  done
  previous_state=$(systemctl is-active shoal || true)
  can_roll_back=1
}

# Runs when the script exits before the new agent has proved healthy. It prints only at the end, because the terminal
# may be gone.
roll_back() {
  set +e
  trap '' HUP INT PIPE TERM
  systemctl stop shoal 2>/dev/null
  [ -e "$work$own_unit_dir/shoal-standby.socket" ] || remove_own_units
  for file in $saved_files; do
    rm -f "$file"
    [ -e "$work$file" ] || [ -L "$work$file" ] || continue
    mkdir -p "${file%/*}"
    cp -Pp "$work$file" "$file"
  done
  outcome="restored the previous binary and units"
  if [ -e $program.previous ]; then mv -f $program.previous $program
  elif [ $packaged = 0 ]; then rm -f $program; outcome="removed the new binary and units"
  elif ! has_local_installation; then outcome="the package stays installed; to try again, run $package_script"; fi
  rm -f $program.new $program.previous
  # Version 0.3.0 takes these for writers of their volumes, and later versions start them again.
  # shellcheck disable=SC2016 # The inner shell expands its argument.
  timeout 10 sh -c 'docker -H "$0" ps -aq --filter label=shoal.hold | xargs -r docker -H "$0" rm -f' \
    unix:///run/docker.sock >/dev/null 2>&1
  systemctl daemon-reload
  systemctl reset-failed shoal 2>/dev/null
  case $previous_state in
    active | activating)
      if systemctl start shoal 2>/dev/null; then outcome="$outcome; the previous agent is running"
      else outcome="$outcome, but the previous agent also failed to start; check $settings/agent.env"; fi ;;
  esac
  echo "install: $outcome" >&2
}

# ---- uninstall ------------------------------------------------------------------------------------
uninstall_all() {
  [ $packaged = 0 ] || fail "shoal is installed as a Debian package; nothing was changed. Run: apt purge shoal"
  [ -n "$root" ] || [ "$(id -u)" = 0 ] || fail "run as root"
  if [ $force = 0 ]; then refuse_in_cluster; fi
  if [ -z "$root" ]; then
    stop_agent
    release_default_socket
    clean_host
  fi
  remove_generated_files
  remove_documentation
  rm -f "$root$program" "$root$unit" "$root$unit.new" "$root$socket_unit"
  rm -rf "$root$state"
  if [ -z "$root" ]; then
    rm -rf "$sockets"
    if runs_systemd; then systemctl daemon-reload; fi
  fi
  remove_settings
  echo "Uninstalled shoal${root:+ from $root}."
}

remove_generated_files() {
  remove_own_units
  remove_spare_binaries $program
  rm -f "$root$enabled" "$root$socket_enabled" "$root$networkd_settings"
  rmdir "$root${networkd_settings%/*}" 2>/dev/null || true
}

remove_spare_binaries() { # binary
  # "shoal upgrade" stores binaries with a suffix of twelve hex digits.
  four='[0-9a-f][0-9a-f][0-9a-f][0-9a-f]'
  # shellcheck disable=SC2086 # $four is a glob.
  rm -f "$root$1".$four$four$four "$root$1".$four$four$four.part "$root$1.new" "$root$1.previous"
}

agent_answers() { ! is_on_standby && docker -H "unix://$sockets/docker.sock" version >/dev/null 2>&1; }

# node.json exists as long as the node is in a cluster, even while the agent is stopped.
refuse_in_cluster() {
  [ -e "$root$state/node.json" ] || return 0
  begin=
  if [ -z "$root" ] && ! agent_answers; then
    begin='
  systemctl start shoal        # the agent is stopped'
  fi
  fail "this host is in a cluster ($root$state/node.json); nothing was changed.
Leave the cluster first, which also removes its containers and networks from this host:$begin
  docker -H unix://$sockets/docker.sock swarm leave
If this host is a manager, demote it first with \"docker node demote\". The last manager must use
\"swarm leave --force\", which destroys the cluster, so run \"shoal backup\" first.
To uninstall anyway and delete this node's containers and state, run this script with --force."
}

stop_agent() {
  if ! runs_systemd; then
    if agent_answers; then fail "the agent is still running: stop it first; nothing was changed"; fi
    return 0
  fi
  if [ -e $state/node.json ] && agent_answers; then
    echo "Leaving the cluster"
    docker -H unix://$sockets/docker.sock swarm leave --force || true
  fi
  systemctl disable --now --quiet shoal 2>/dev/null || true
  systemctl reset-failed shoal 2>/dev/null || true
}

# Removes the containers, networks and firewall rules of a node that did not leave its cluster. Older binaries lack
# the "wipe" command, so this also tries the binary next to this script.
clean_host() {
  here=$(cd "$(dirname "$0")" && pwd)
  for candidate in "$program" "$binary" "$here/shoal" "$here/../dist/shoal"; do
    [ -x "$candidate" ] || continue
    wiped=0
    # --socket overrides DOCKER_HOST and the Docker context.
    if [ $force = 1 ]; then said=$("$candidate" wipe --socket $sockets/docker.sock --force 2>&1) || wiped=$?
    else said=$("$candidate" wipe --socket $sockets/docker.sock 2>&1) || wiped=$?; fi
    case $said in *"unknown command"*) continue ;; esac
    if [ -n "$said" ]; then printf '%s\n' "$said" >&2; fi
    if [ $wiped = 0 ] || [ $force = 1 ]; then return 0; fi
    fail "failed to clean up the host; the agent is stopped, but shoal is still installed.
With --force, this script uninstalls shoal even if the cleanup fails."
  done
  show_leftovers
}

show_leftovers() {
  left=$(for label in shoal.task.id shoal.hold; do
    docker -H unix:///run/docker.sock ps -aq --filter "label=$label" 2>/dev/null || true
  done)
  if [ -n "$left" ]; then
    echo "Task containers remain on this host. To remove them, run:"
    # shellcheck disable=SC2086 # Word splitting joins the IDs into one line.
    echo "  docker -H unix:///run/docker.sock rm -f" $left
  fi
  if ip link show shmesh >/dev/null 2>&1; then
    echo "The node did not leave its cluster, so its firewall rules remain in the kernel. To remove them, reboot,"
    echo "or run this script again with a current shoal binary: --uninstall --binary FILE"
  fi
}

# Settings are kept by default, because they may include the only copy of a key.
remove_settings() {
  for kept in "$root$settings" "$root$changes"; do
    [ -d "$kept" ] || continue
    if [ $purge = 1 ]; then rm -rf "$kept"; continue; fi
    rmdir "$kept" 2>/dev/null && continue
    echo "These settings were kept, and a later installation will use them. To delete them, add --purge:"
    find "$kept" -type f | sort | sed 's/^/  /'
  done
}

# ---- the Debian package ---------------------------------------------------------------------------
require_package_version() {
  installed=$("$root$program" --version) || fail "$program does not run; repair it with: apt reinstall shoal"
  [ "$version" = "$installed" ] || fail "shoal $installed is installed as a Debian package, but $binary is version \
$version; nothing was changed. Install that version's package, or run \"shoal upgrade\" on a manager"
  echo "Using shoal $installed from the Debian package"
}

# The units of an installation by this script would override those of the package.
adopt_local_units() {
  has_local_installation || return 0
  echo "Replacing the installation in ${local_program%/*} with the package"
  rm -f "$root$local_unit" "$root$local_socket_unit"
  if [ -L "$root$enabled" ]; then link_unit $unit $enabled; fi
  if [ -L "$root$socket_enabled" ]; then link_unit $socket_unit $socket_enabled; fi
}

# Runs after the package's agent has proved healthy. The link is for cron jobs and drop-ins that name the old path.
adopt_local_binary() {
  has_local_installation || return 0
  remove_spare_binaries $local_program
  ln -s $program "$root$local_program.new"
  mv -f "$root$local_program.new" "$root$local_program"
  remove_documentation
}

# Images and some administrators keep packages from starting services, with a mask or with policy-rc.d.
may_start() {
  runs_systemd || return 1
  [ "$(systemctl is-enabled shoal 2>/dev/null)" != masked ] || return 1
  [ ! -x /usr/sbin/policy-rc.d ] || /usr/sbin/policy-rc.d shoal start || [ $? != 101 ]
}

# The package's postinst. An upgrade restarts a running agent, and does not start or enable a stopped one.
configure_package() {
  begin_installation
  if [ -e $program.previous ] || has_local_installation; then
    # "activating" is an agent that keeps crashing, which the new version may fix.
    case $(if may_start; then systemctl is-active shoal; fi) in active | activating) save_installation ;; esac
    install_files >/dev/null
    if runs_systemd; then systemctl daemon-reload; fi
    if [ $can_roll_back = 1 ]; then restart_agent; fi
    rm -f $program.previous
    adopt_local_binary
    return 0
  fi
  install_files >/dev/null
  if runs_systemd; then systemctl daemon-reload; fi
  if ! may_start; then link_unit $unit $enabled; return 0; fi
  check_host
  if [ $problems != 0 ]; then
    echo "The agent was not started. Meet the missing requirements (listed above), then run: $package_script"
    return 0
  fi
  save_installation
  start_agent
  if [ -e $socket_enabled ]; then default_socket=cluster; fi
  show_next_steps
}

# The package's prerm. It neither leaves the cluster nor deletes the node's state, because apt may remove the package
# as a side effect, for example while Docker is replaced.
remove_package() {
  # After a failed takeover, the agent and its units still belong to the installation by this script.
  if has_local_installation; then return 0; fi
  if runs_systemd; then
    systemctl disable --now --quiet shoal 2>/dev/null || true
    systemctl reset-failed shoal 2>/dev/null || true
  fi
  release_default_socket
  remove_generated_files
  rm -f $local_program
  if [ -e $state/node.json ]; then
    echo "This host is still in a cluster. Its containers keep running, and its state stays in $state."
    echo "To resume, or to leave with \"docker swarm leave\", install the package again."
  elif runs_systemd; then
    $program wipe --socket $sockets/docker.sock || true
    rm -rf $sockets
  fi
}

case $action in
  package-units)
    mkdir -p "$root${unit%/*}"
    write_unit "$root$unit"
    write_socket_unit "$root$socket_unit"
    ;;
  package-configure) configure_package ;;
  package-remove) remove_package ;;
  check)
    check_host
    if [ $problems -gt 0 ]; then echo "Missing requirements: $problems"; exit 1; fi
    echo "This host can run shoal."
    ;;
  install) install_all ;;
  uninstall) uninstall_all ;;
esac
