#!/usr/bin/env bash
# Unpacks the Docker Engine of another Debian release into a directory for lab hosts, without installing it.
# Needs Debian's apt, a download of about 100 MB and 300 MB of disk. Does nothing if the directory is complete.
#   scripts/engine.sh DIR [SUITE]            SUITE defaults to sid, which has Debian's newest engine
#   bun scripts/lab.ts up --engine DIR
set -euo pipefail
if [ $# -lt 1 ] || [ $# -gt 2 ] || [ "${1#-}" != "$1" ]; then
  echo "Usage: scripts/engine.sh DIR [SUITE]" >&2
  exit 2
fi
suite=${2:-sid}
for tool in apt-get dpkg-deb; do
  if ! command -v $tool >/dev/null 2>&1; then
    echo "engine: $tool not found: it is needed to download the Debian packages" >&2
    exit 1
  fi
done

# apt resolves relative paths against its own directories, so use an absolute one.
dir=$(realpath -m -- "$1")
mkdir -p "$(dirname "$dir")"
# The lock makes concurrent callers share one download.
exec 9<"$(dirname "$dir")"
flock 9
if [ -x "$dir/usr/sbin/dockerd" ]; then exit 0; fi
# Unpack into a temporary directory and then move it, so that an interrupted download does not look complete.
place=$(mktemp -d "$dir.XXXXXX")
trap 'rm -rf "$place"' EXIT
mkdir -p "$place"/apt/{lists/partial,cache/archives/partial,parts} "$place/root"

# Use this machine's Debian mirror, whichever format its sources list has.
# shellcheck disable=SC2016 # apt expands $(REPO_URI).
uri=$(apt-get indextargets --format '$(REPO_URI)' 'Created-By: Packages' 'Component: main' | head -n 1)
if [ -z "$uri" ]; then
  echo "engine: apt has no source of packages (component main) on this machine" >&2
  exit 1
fi
# shellcheck source=/dev/null
. /etc/os-release
keys=/usr/share/keyrings/${ID:-debian}-archive-keyring.gpg
echo "deb [signed-by=$keys] $uri $suite main" > "$place/apt/sources.list"
apt=(
  -qq
  -o "Dir::Etc::sourcelist=$place/apt/sources.list"
  -o "Dir::Etc::sourceparts=$place/apt/parts"
  -o "Dir::State::lists=$place/apt/lists"
  -o "Dir::Cache=$place/apt/cache"
  # The user _apt may not write here.
  -o APT::Sandbox::User=root
  -o Acquire::Retries=3
)
apt-get "${apt[@]}" -o APT::Update::Error-Mode=any update
# The binaries, and the libraries that are too old for them on the previous Debian release.
packages=(docker.io containerd runc tini libc6 libsystemd0 libseccomp2 libcap2)
# Older releases include these in docker.io and tini.
for package in docker-cli tini-static; do
  if [ -n "$(apt-cache "${apt[@]}" madison $package)" ]; then packages+=("$package"); fi
done
(cd "$place/apt/cache" && apt-get "${apt[@]}" download "${packages[@]}")
for package in "$place"/apt/cache/*.deb; do dpkg-deb -x "$package" "$place/root"; done
chmod 755 "$place/root"
mv -T "$place/root" "$dir"
