#!/usr/bin/env bash
# Installs Debian packages and the pinned npm packages, including Bun. Does nothing if all are present. Needs Debian or
# Ubuntu, and root only if a Debian package is missing.
#   scripts/setup.sh                 everything that the tests need
#   scripts/setup.sh --lab-only      enough to build shoal and run a lab, as the quickstart does
#   scripts/setup.sh --build-only    enough to build shoal
set -euo pipefail
cd "$(dirname "$0")/.."

scope=tests
case "${1:-}" in
  --build-only) scope=build ;;
  --lab-only) scope=lab ;;
  "") ;;
  *) echo "setup: unknown option $1 (known: --build-only, --lab-only)" >&2; exit 2 ;;
esac

# ---- Debian packages ----------------------------------------------------------------------------
missing=()
need() { # need PACKAGE COMMAND-OR-FILE…
  local package=$1 it; shift
  for it in "$@"; do
    case $it in
      /*) [ -e "$it" ] && continue ;;
      *) PATH="$PATH:/usr/sbin:/sbin" command -v "$it" >/dev/null 2>&1 && continue ;;
    esac
    missing+=("$package"); return 0
  done
}
need ca-certificates /etc/ssl/certs/ca-certificates.crt
if ! command -v npm >/dev/null 2>&1; then missing+=(nodejs npm); fi
if [ "$scope" != build ]; then
  need docker.io dockerd docker containerd
  need nftables nft
  need iptables iptables iptables-restore
  need iproute2 ip bridge
  need curl curl
  need procps sysctl ps
  need kmod modprobe
  # `shoal net doctor` probes its peers with ping.
  need iputils-ping ping
  need util-linux nsenter unshare setsid
  # The dynamically linked busybox does not run in an otherwise empty image.
  if ! { [ -x /bin/busybox ] && dpkg -s busybox-static >/dev/null 2>&1; }; then missing+=(busybox-static); fi
fi
if [ "$scope" = tests ]; then
  need shellcheck shellcheck
  need git git
  # For the Windows archive, and for checking the man page.
  need zip zip
  need unzip unzip
  need groff-base groff
  # The terminal and the shells for the tests of progress output and completion.
  need tmux tmux
  need zsh zsh
  need fish fish
  need openssl openssl
  need conntrack conntrack
  need python3-docker /usr/lib/python3/dist-packages/docker/__init__.py
  need docker-registry docker-registry
  need golang-cfssl cfssl
  need prometheus prometheus
  need prometheus-alertmanager prometheus-alertmanager
  # The reference for the Raft benchmark.
  need etcd-server etcd
  need etcd-client etcdctl
  need rsync rsync
  need btrfs-progs btrfs mkfs.btrfs
  # For remote deployments and the volume benchmark, which start their own sshd in the lab.
  need openssh-server sshd
  need openssh-client ssh-keygen
  need sudo sudo
  # Records the command lines of shoal node add.
  need strace strace
  # The ingress tests: an ACME server with its DNS server, and clients for HTTP/2 and load.
  need pebble pebble pebble-challtestsrv
  need nghttp2-client h2load
  need attr setfattr
  need restic restic
  need libfaketime /usr/lib/*/faketime/libfaketime.so.1
  need chromium chromium
  need chromium-headless-shell chromium-headless-shell
  need wireguard-tools wg-quick
  need wireguard-go wireguard-go
  # The dependencies of firewalld. The tests only unpack firewalld itself, because installing it would enable it.
  need dbus-daemon dbus-daemon
  need python3-dbus /usr/lib/python3/dist-packages/dbus/__init__.py
  need python3-gi /usr/lib/python3/dist-packages/gi/__init__.py
  need python3-nftables /usr/lib/python3/dist-packages/nftables/__init__.py
  # These build and boot the lab's systemd hosts. Neither changes the machine's init system.
  need debootstrap debootstrap
  need systemd-container systemd-nspawn
  # The resolver test builds a musl program, but only if a compiler is already installed.
  if command -v gcc >/dev/null 2>&1; then need musl-tools musl-gcc; fi
  # A kernel with IPVS for the tests that need one; Debian builds it for this architecture only.
  if [ "$(uname -m)" = x86_64 ]; then
    need user-mode-linux linux.uml
    need ipvsadm ipvsadm
    # Emulates older CPUs and arm64.
    need qemu-user qemu-x86_64 qemu-aarch64
    need libc6-arm64-cross /usr/aarch64-linux-gnu/lib/libc.so.6
  fi
fi

if [ ${#missing[@]} -gt 0 ]; then
  echo "setup: installing ${missing[*]}"
  if [ "$(id -u)" != 0 ]; then
    echo "setup: cannot install packages as $(id -un): run as root: apt-get install ${missing[*]}" >&2
    exit 1
  fi
  # Keep the packages from starting their services: dockerd would change this machine's firewall, whereas the lab's
  # engines run in their own namespaces. An existing policy-rc.d is kept.
  policy=/usr/sbin/policy-rc.d
  ownPolicy=0
  if [ ! -e $policy ]; then
    printf '#!/bin/sh\n# put here by shoal scripts/setup.sh while it installs packages\nexit 101\n' > $policy
    chmod 755 $policy
    ownPolicy=1
  fi
  removePolicy() { if [ $ownPolicy = 1 ]; then rm -f $policy; fi; }
  trap removePolicy EXIT
  export DEBIAN_FRONTEND=noninteractive
  log=$(mktemp)
  apt() {
    # Another apt may hold the lock for a while on a machine that has just been started.
    if ! apt-get -o DPkg::Lock::Timeout=120 -qq "$@" </dev/null >"$log" 2>&1; then
      echo "setup: apt-get $* failed:" >&2; tail -n 30 "$log" >&2; exit 1
    fi
  }
  apt update
  apt install -y --no-install-recommends "${missing[@]}"
  # These packages enable their services, which would open ports on this machine at the next boot.
  disableUnits() {
    if [[ " ${missing[*]} " == *" $1 "* ]] && command -v systemctl >/dev/null 2>&1; then
      systemctl disable "${@:2}" >"$log" 2>&1 || echo "setup: cannot disable $2" >&2
    fi
  }
  disableUnits openssh-server ssh.service ssh.socket
  disableUnits prometheus-alertmanager prometheus-alertmanager.service
  # Since Debian 13 the CLI is a package of its own.
  if [ "$scope" != build ] && ! command -v docker >/dev/null 2>&1; then
    apt install -y --no-install-recommends docker-cli
  fi
  rm -f "$log"
  removePolicy
  trap - EXIT
fi

# ---- node packages ------------------------------------------------------------------------------
# Install into a temporary directory and then move it, so that an interrupted install keeps the old packages.
stamp=node_modules/.shoal-stamp
wanted=$(cat package.json package-lock.json | sha256sum | cut -d' ' -f1)
if [ "$(cat $stamp 2>/dev/null || true)" != "$wanted" ]; then
  echo "setup: installing node packages"
  place=.tools/install
  rm -rf $place
  mkdir -p $place
  cp package.json package-lock.json $place/
  log=$(mktemp)
  # Retry transient registry failures.
  for try in 1 2 3; do
    if (cd $place && npm ci --no-audit --no-fund --loglevel=error </dev/null >"$log" 2>&1); then break; fi
    if [ $try = 3 ]; then echo "setup: npm ci failed:" >&2; tail -n 30 "$log" >&2; exit 1; fi
    sleep $((try * 3))
  done
  rm -f "$log"
  # If install scripts are disabled (npm 12, --ignore-scripts), Bun's binary is not in place yet.
  bun=$place/node_modules/.bin/bun
  if ! $bun --version >/dev/null 2>&1; then
    (cd $place/node_modules/bun && node install.js)
    $bun --version >/dev/null
  fi
  rm -rf node_modules
  mv $place/node_modules node_modules
  rm -rf $place
  echo "$wanted" > $stamp
fi
