#!/bin/sh
# Installs shoal on a host: one binary and a systemd unit beside the Docker Engine that is there.
#
#   install.sh [--binary FILE | --url URL] [--sha256 HEX]   check the host, then install and start
#   install.sh --check                                      only check, change nothing
#   install.sh --uninstall [--force] [--purge]              stop, and remove all that was installed
#
#   --binary FILE   default: shoal beside this script, or the checkout's dist/shoal
#   --url URL       fetch the binary by curl; give --sha256 too, unless you trust the way it comes
#   --default-socket  the host's docker.sock is the cluster's, for who uses docker without DOCKER_HOST; later
#                   installations keep that, --no-default-socket and --uninstall give it back to the engine
#   --no-start      install only
#   --root DIR      install below DIR (an image being built): no check of this host, nothing started now
#   --force         --uninstall of a node that is still in a cluster: its containers and its part of the
#                   cluster's state are removed
#   --purge         --uninstall: your settings and keys in /etc/shoal, too
#
# POSIX sh, so that it runs on any distribution. Installing again upgrades: the file is replaced, the
# agent restarted; containers and packets go on meanwhile.
set -eu
# They would make something else of the binary.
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

fail() { echo "install: $*" >&2; exit 1; }
need_value() { [ $# -ge 2 ] || fail "$1 needs a value"; }
while [ $# -gt 0 ]; do
  case $1 in
    --binary) need_value "$@"; binary=$2; shift ;;
    --url) need_value "$@"; url=$2; shift ;;
    --sha256) need_value "$@"; sha256=$2; shift ;;
    --root) need_value "$@"; root=${2%/}; shift ;;
    --check) action=check ;;
    --uninstall) action=uninstall ;;
    --default-socket) default_socket=cluster ;;
    --no-default-socket) default_socket=engine ;;
    --no-start) start=0 ;;
    --force) force=1 ;;
    --purge) purge=1 ;;
    -h | --help) sed -n '2,/^set -eu/{/^set/d;s/^# \{0,1\}//;p}' "$0"; exit 0 ;;
    *) fail "unknown option $1; see --help" ;;
  esac
  shift
done

# What is installed, and where the agent keeps its own.
program=/usr/local/bin/shoal
unit=/etc/systemd/system/shoal.service
enabled=/etc/systemd/system/multi-user.target.wants/shoal.service
socket_unit=/etc/systemd/system/shoal-socket.service
socket_enabled=/etc/systemd/system/multi-user.target.wants/shoal-socket.service
# The engine's own, while its usual one is the cluster's.
engine_socket=/run/docker-engine.sock
state=/var/lib/shoal
sockets=/run/shoal
# Written by the user only: agent.env, certificates, secrets; changes of the unit.
settings=/etc/shoal
changes=$unit.d
# At each of its restarts systemd-networkd removes routing rules that are not its own, unless it is told not to.
networkd=/usr/lib/systemd/systemd-networkd
networkd_settings=/etc/systemd/networkd.conf.d/shoal.conf

has() { PATH="$PATH:/usr/sbin:/sbin" command -v "$1" >/dev/null 2>&1; }
runs_systemd() { [ -z "$root" ] && [ -d /run/systemd/system ] && has systemctl; }

# ---- what the host must have ----------------------------------------------------------------------
problems=0
good() { printf '  ok       %s\n' "$1"; }
bad() { printf '  MISSING  %s: %s\n' "$1" "$2"; problems=$((problems + 1)); }
note() { printf '  note     %s\n' "$1"; }

check_tool() { # command, package
  if has "$1"; then good "$1"; else bad "$1" "install package $2"; fi
}

# Runs a probe in a network namespace that ends with it, so that nothing of it stays.
probe() { # name, cure, command…
  name=$1 cure=$2; shift 2
  if output=$(PATH="$PATH:/usr/sbin:/sbin" unshare --net -- "$@" 2>&1); then good "$name"
  else bad "$name" "$cure ($(printf '%s' "$output" | head -n 1))"; fi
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
    bad "Docker Engine" "it does not answer on $socket; start it: systemctl enable --now docker"
    return
  fi
  major=${version%%.*}
  rest=${version#*.}
  minor=${rest%%.*}
  if [ "$major" -gt 20 ] || { [ "$major" = 20 ] && [ "$minor" -ge 10 ]; }; then good "Docker Engine $version"
  else bad "Docker Engine 20.10 or later" "found $version; upgrade it"; fi
  case $(docker -H unix://$socket info -f '{{.Swarm.LocalNodeState}} {{.LiveRestoreEnabled}}' 2>/dev/null) in
    inactive\ true) ;;
    inactive\ *) note "the engine's live-restore is off: a restart of the engine stops the containers" ;;
    *) bad "an engine outside of swarm mode" "run: docker -H unix://$socket swarm leave" ;;
  esac
  case $(docker -H unix://$socket info -f '{{json .}}' 2>/dev/null) in
    *'"FirewallBackend":{"Driver":"nftables'*)
      bad "an engine that filters by iptables" "its nftables back-end drops what other nodes send to containers: \
set \"firewall-backend\": \"iptables\" in /etc/docker/daemon.json and restart it" ;;
  esac
  if has firewall-cmd && firewall-cmd --state >/dev/null 2>&1; then
    # Engines from 27 on let other zones through to their bridges by a policy of their own.
    if [ "$major" -lt 27 ]; then check_firewalld_devices; fi
    check_firewalld_ports
  fi
}

# The other hosts come by the device of the default route, or are in a zone by their addresses, which is not looked at.
check_firewalld_ports() {
  device=$(ip -4 route show default 2>/dev/null | sed -n 's/.* dev \([^ ]*\).*/\1/p' | head -n 1)
  zone=$(firewall-cmd "--get-zone-of-interface=$device" 2>/dev/null) || zone=$(firewall-cmd --get-default-zone)
  [ "$(firewall-cmd --permanent "--zone=$zone" --get-target 2>/dev/null)" != ACCEPT ] || return 0
  closed=
  for port in 2377/tcp 4789/udp; do
    firewall-cmd "--zone=$zone" "--query-port=$port" >/dev/null 2>&1 || closed="$closed --add-port=$port"
  done
  [ -n "$closed" ] || return 0
  note "firewalld keeps other hosts from ports of the cluster: firewall-cmd --permanent --zone=$zone$closed \
&& firewall-cmd --reload"
}

# What comes from other nodes comes by devices of ours, which are in its default zone unless it is told otherwise.
check_firewalld_devices() {
  for device in shmesh shmeshe; do
    case $(firewall-cmd --get-zone-of-interface=$device 2>/dev/null) in
      trusted | docker) continue ;;
    esac
    bad "firewalld: $device in a zone that lets containers be reached" "run: \
firewall-cmd --permanent --zone=trusted --add-interface=$device && firewall-cmd --reload"
  done
}

# The binary is made for glibc; a 64-bit kernel may have a system of 32 bits on it.
check_loader() {
  case $(uname -m) in
    x86_64) loader=/lib64/ld-linux-x86-64.so.2 ;;
    aarch64) loader=/lib/ld-linux-aarch64.so.1 ;;
    *) return 0 ;;
  esac
  if [ -e $loader ]; then return 0; fi
  for musl in /lib/ld-musl-*; do
    [ -e "$musl" ] || continue
    bad "a distribution with glibc" "this is one with musl, such as Alpine, where the binary does not run"
    return 0
  done
  bad "64-bit programs" "this is a 32-bit system on a 64-bit kernel: install its 64-bit edition"
}

# The mesh balances by it where it can, and by iptables where it cannot.
check_nftables() {
  instead="the mesh uses iptables, which takes longer with many services"
  what="nftables with nat, numgen, maps and conntrack zones"
  if ! has nft; then note "no nft: $instead; install package nftables"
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
  else note "a kernel without $what: $instead"; fi
}

check_host() {
  echo "Checking this host:"
  [ "$(uname -s)" = Linux ] || bad "Linux" "this is $(uname -s)"
  case $(uname -m) in
    x86_64 | aarch64) good "$(uname -s) $(uname -r) on $(uname -m)" ;;
    *) bad "x86_64 or aarch64" "this is $(uname -m)" ;;
  esac
  check_loader
  [ "$(id -u)" = 0 ] || bad "root" "run as root"
  check_engine
  check_tool iptables iptables
  check_tool ip iproute2
  check_tool bridge iproute2
  check_tool sysctl procps
  check_tool modprobe kmod
  if ! has unshare; then bad unshare "install package util-linux"; return; fi
  [ "$(id -u)" = 0 ] || return 0
  modules="kernel without it; Debian: linux-image-$(dpkg --print-architecture 2>/dev/null || echo amd64)"
  modules="$modules, Ubuntu: linux-modules-extra-$(uname -r)"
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
    # Loaded, it filters all bridges of the host, also of virtual machines; those of shoal ask for it themselves.
    for family in iptables ip6tables arptables; do echo 0 >$bridges-$family; done 2>/dev/null || true
  fi
  if [ -e $bridges-iptables ]; then good "kernel: br_netfilter"
  else note "no br_netfilter: tasks see their own node's address in place of a client's; $modules"; fi
}

# ---- the binary -----------------------------------------------------------------------------------
find_binary() {
  here=$(cd "$(dirname "$0")" && pwd)
  if [ -n "$url" ]; then
    has curl || fail "curl not found: install package curl"
    binary=$work/shoal
    curl -fL --retry 3 -o "$binary" "$url" || fail "cannot fetch $url"
  elif [ -z "$binary" ]; then
    for candidate in "$here/shoal" "$here/../dist/shoal"; do
      if [ -f "$candidate" ]; then binary=$candidate; break; fi
    done
    [ -n "$binary" ] || fail "no binary: give --binary FILE or --url URL, or build one: bun scripts/build.ts"
  fi
  [ -f "$binary" ] || fail "$binary not found"
  if [ -n "$sha256" ]; then
    found=$(sha256sum "$binary" | cut -d' ' -f1)
    [ "$found" = "$sha256" ] || fail "$binary has the checksum $found, not $sha256"
  fi
}

write_unit() { # file
  cat > "$1" <<'UNIT'
[Unit]
Description=Shoal: this host as a node of a cluster, beside Docker Engine
After=network-online.target docker.service
Wants=network-online.target docker.service
# The agent is restarted for ever: what runs on this host does not depend on it being up.
StartLimitIntervalSec=0

[Service]
Type=notify
# Options as variables (shoal agent --help), such as SHOAL_MESH_BACKEND=iptables.
EnvironmentFile=-/etc/shoal/agent.env
ExecStart=/usr/local/bin/shoal agent
Restart=always
RestartSec=1
TimeoutStartSec=120
TimeoutStopSec=30
# Heartbeats must not be late when tasks use all of the CPU.
Nice=-10
OOMScoreAdjust=-500
LimitNOFILE=1048576
# Its memory holds the cluster's keys.
LimitCORE=0
TasksMax=infinity
# Only the agent itself is stopped, never what it has started.
KillMode=process
# The binary carries its runtime, which these would reconfigure.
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

# ---- the host's own docker.sock -------------------------------------------------------------------
write_socket_unit() { # file
  cat > "$1" <<'UNIT'
[Unit]
Description=Shoal: the host's docker.sock is the cluster's
# Containers that the engine starts with the host find it already.
After=docker.socket
Before=docker.service

[Service]
Type=oneshot
RemainAfterExit=yes
ExecStart=/usr/local/bin/shoal host-socket
ExecStop=/usr/local/bin/shoal host-socket --release
# Also without a program that runs: what keeps the socket sees that, and gives it back.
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
  if [ $default_socket = as_it_is ] && [ -e "$root$socket_unit" ]; then default_socket=cluster; fi
  case $default_socket in
    engine) release_default_socket; return 0 ;;
    as_it_is) return 0 ;;
  esac
  write_socket_unit "$root$socket_unit.new"
  mv -f "$root$socket_unit.new" "$root$socket_unit"
  echo "  $root$socket_unit"
  if [ -n "$root" ]; then
    [ $start = 0 ] || { mkdir -p "$root${socket_enabled%/*}"; ln -sf "$socket_unit" "$root$socket_enabled"; }
  elif runs_systemd; then
    systemctl daemon-reload
    if [ $start = 0 ]; then
      echo "Start it: systemctl enable --now shoal-socket"
      return 0
    fi
    systemctl enable --quiet shoal-socket
    systemctl restart shoal-socket || fail "docker.sock stays the engine's; see: journalctl -u shoal-socket -n 50"
  elif [ $start = 1 ]; then
    "$program" host-socket || fail "docker.sock stays the engine's"
    echo "No systemd here: have \"shoal host-socket\" run at each start of this host, before dockerd."
  fi
}

release_default_socket() {
  if [ -z "$root" ]; then
    if runs_systemd; then systemctl disable --now --quiet shoal-socket 2>/dev/null || true; fi
    if [ -S $engine_socket ] && [ -x $program ]; then $program host-socket --release || true; fi
    rm -f $sockets/host.sock
  fi
  rm -f "$root$socket_unit" "$root$socket_unit.new" "$root$socket_enabled"
}

# ---- install --------------------------------------------------------------------------------------
install_all() {
  work=$(mktemp -d)
  trap 'rm -rf "$work"' EXIT
  find_binary
  if [ -z "$root" ]; then
    check_host
    [ $problems = 0 ] || fail "$problems of the host's features are missing; nothing was changed"
  fi
  install_files
  if [ -n "$root" ]; then
    [ $start = 0 ] || enable_below_root
    settle_default_socket
    return 0
  fi
  start_agent
  settle_default_socket
  if [ $default_socket != cluster ]; then
    echo "Tell the docker CLI to talk to it:"
    echo "  export DOCKER_HOST=unix:///run/shoal/docker.sock"
  fi
  echo 'Begin a cluster with "docker swarm init", or join one with "docker swarm join".'
}

install_files() {
  mkdir -p "$root${program%/*}" "$root${unit%/*}"
  # Copied beside its place and renamed: a running binary cannot be written to, and a cut-off copy
  # must not stand in its place.
  new=$root$program.new
  cp "$binary" "$new"
  chmod 755 "$new"
  if [ -z "$root" ]; then
    if ! version=$("$new" --version); then
      rm -f "$new"
      fail "$binary does not run on this host"
    fi
    echo "Installing shoal $version"
  fi
  mv -f "$new" "$root$program"
  write_unit "$root$unit.new"
  mv -f "$root$unit.new" "$root$unit"
  if [ -e "$root$networkd" ]; then
    mkdir -p "$root${networkd_settings%/*}"
    printf '[Network]\nManageForeignRoutingPolicyRules=no\n' > "$root$networkd_settings"
    echo "  $root$networkd_settings"
  fi
  mkdir -p "$root$state"
  chmod 700 "$root$state"
  echo "  $root$program"
  echo "  $root$unit"
  echo "  $root$state"
  if [ -e "$root$settings/agent.env" ]; then echo "  $root$settings/agent.env was there, and is used"; fi
}

# What "systemctl enable" does, which cannot be asked for an image.
enable_below_root() {
  mkdir -p "$root${enabled%/*}"
  ln -sf "$unit" "$root$enabled"
}

start_agent() {
  if ! runs_systemd; then
    echo "No systemd here: run \"shoal agent\" by the init system of this host (as root, restarted for ever)."
    return 0
  fi
  systemctl daemon-reload
  if [ $start = 0 ]; then
    echo "Start it: systemctl enable --now shoal"
    return 0
  fi
  systemctl enable --quiet shoal
  systemctl restart shoal || fail "shoal did not start; see: journalctl -u shoal -n 50"
}

# ---- uninstall ------------------------------------------------------------------------------------
uninstall_all() {
  [ -n "$root" ] || [ "$(id -u)" = 0 ] || fail "run as root"
  if [ $force = 0 ]; then refuse_in_cluster; fi
  if [ -z "$root" ]; then
    stop_agent
    release_default_socket
    clean_host
  fi
  # Programs that came by "shoal upgrade" have twelve digits behind their name.
  four='[0-9a-f][0-9a-f][0-9a-f][0-9a-f]'
  # shellcheck disable=SC2086 # $four is a glob.
  rm -f "$root$program".$four$four$four "$root$program".$four$four$four.part
  rm -f "$root$program" "$root$program.new" "$root$unit" "$root$unit.new" "$root$enabled"
  rm -f "$root$socket_unit" "$root$socket_enabled" "$root$networkd_settings"
  rmdir "$root${networkd_settings%/*}" 2>/dev/null || true
  rm -rf "$root$state"
  if [ -z "$root" ]; then
    rm -rf "$sockets"
    if runs_systemd; then systemctl daemon-reload; fi
  fi
  remove_settings
  echo "shoal is removed${root:+ from $root}."
}

agent_answers() { docker -H "unix://$sockets/docker.sock" version >/dev/null 2>&1; }

# node.json is there for as long as the node is in a cluster, whether or not an agent runs.
refuse_in_cluster() {
  [ -e "$root$state/node.json" ] || return 0
  begin=
  if [ -z "$root" ] && ! agent_answers; then
    begin='
  systemctl start shoal        # the agent is stopped'
  fi
  fail "this host is in a cluster ($root$state/node.json); nothing was changed. Leave first, which also removes
the containers and networks that the cluster has here:$begin
  docker -H unix://$sockets/docker.sock swarm leave
A manager is demoted before (docker node demote). The last one leaves by \"swarm leave --force\", which ends the
cluster: \"shoal backup\" keeps it in a file. Or give --force to this script: it removes all of that unasked."
}

stop_agent() {
  if ! runs_systemd; then
    if agent_answers; then fail "an agent runs here: stop it first (by what has started it); nothing was changed"; fi
    return 0
  fi
  if [ -e $state/node.json ] && agent_answers; then
    echo "Leaving the cluster"
    docker -H unix://$sockets/docker.sock swarm leave --force || true
  fi
  systemctl disable --now --quiet shoal 2>/dev/null || true
  systemctl reset-failed shoal 2>/dev/null || true
}

# Containers, networks and packet rules, which are there only if the node did not leave. The binary knows what it
# makes; that of an earlier version lacks the verb, then the one beside this script may have it.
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
    fail "the host could not be cleaned; shoal is stopped, and nothing else was changed"
  done
  show_leftovers
}

show_leftovers() {
  left=$(docker -H unix:///run/docker.sock ps -aq --filter label=shoal.task.id 2>/dev/null || true)
  if [ -n "$left" ]; then
    echo "Containers of the cluster are still here; remove them with:"
    # shellcheck disable=SC2086 # Word splitting joins the IDs into one line.
    echo "  docker -H unix:///run/docker.sock rm -f" $left
  fi
  if ip link show shmesh >/dev/null 2>&1; then
    echo "The node did not leave its cluster, so its packet rules are still in the kernel. They end with the next"
    echo "start of this host, or now: give this script the binary of today, --uninstall --binary FILE"
  fi
}

# A later install would use them again; keys may be the only ones of their kind.
remove_settings() {
  for kept in "$root$settings" "$root$changes"; do
    [ -d "$kept" ] || continue
    if [ $purge = 1 ]; then rm -rf "$kept"; continue; fi
    rmdir "$kept" 2>/dev/null && continue
    echo "Your settings stay, and a later install uses them; --uninstall --purge removes them, too:"
    find "$kept" -type f | sort | sed 's/^/  /'
  done
}

case $action in
  check)
    check_host
    if [ $problems -gt 0 ]; then echo "$problems missing"; exit 1; fi
    echo "This host can run shoal."
    ;;
  install) install_all ;;
  uninstall) uninstall_all ;;
esac
