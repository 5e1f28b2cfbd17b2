#!/usr/bin/env bash
# Builds the root file system of the lab's systemd hosts: Debian 13 with Docker and its default settings.
# Needs root, debootstrap, a download of about 200 MB and 600 MB of disk. Does nothing if the directory is complete.
#   scripts/systemd-root.sh DIR
set -euo pipefail
if [ $# -ne 1 ] || [ "${1#-}" != "$1" ]; then
  echo "Usage: scripts/systemd-root.sh DIR" >&2
  exit 2
fi
dir=$(realpath -m -- "$1")
mkdir -p "$(dirname "$dir")"
# The lock makes concurrent callers share one build.
exec 9>"$dir.lock"
flock 9
if [ -x "$dir/usr/sbin/dockerd" ]; then exit 0; fi
# Build in a temporary directory and then move it, so that an interrupted build does not look complete.
place=$dir.new
rm -rf "$place"
trap 'rm -rf "$place"' EXIT
mkdir -p "$place/memory"

# shellcheck disable=SC2016 # apt expands $(REPO_URI).
mirror=$(apt-get indextargets --format '$(REPO_URI)' 'Label: Debian' 'Component: main' | sed -n 1p)
if [ -z "$mirror" ]; then
  echo "systemd-root: apt has no Debian source on this machine: run apt-get update" >&2
  exit 1
fi
packages=systemd,systemd-sysv,dbus,docker.io,docker-cli,iproute2,iputils-ping,procps,kmod,nftables,curl
packages=$packages,openssh-server,sudo,btrfs-progs
# dpkg syncs every file, so a tmpfs is several times faster. The mount namespace also drops debootstrap's own mounts.
# shellcheck disable=SC2016 # The inner shell expands these.
unshare --mount sh -ec '
  mount -t tmpfs tmpfs "$1/memory"
  debootstrap --variant=minbase --include="$3" trixie "$1/memory/root" "$2"
  rm -f "$1"/memory/root/var/cache/apt/archives/*.deb
  cp -ax "$1/memory/root" "$1/"' - "$place" "$mirror" "$packages"
# Lab hosts have no route to a mirror.
for timer in apt-daily apt-daily-upgrade; do ln -s /dev/null "$place/root/etc/systemd/system/$timer.timer"; done
# Each host that needs sshd creates its own host key and starts the service (lab/systemd-ssh.ts).
rm -f "$place"/root/etc/ssh/ssh_host_* "$place"/root/etc/systemd/system/*.wants/ssh*
mv -T "$place/root" "$dir"
