#!/usr/bin/env bash
# Unpacks the Docker Engine of another Debian release into a folder, for hosts of the lab; nothing is installed.
# Needs Debian's apt, about 100 MB to load and 300 MB of disk. A folder that is complete is left as it is.
#   scripts/engine.sh DIR [SUITE]            SUITE is sid when not given: the newest engine that Debian has
#   bun scripts/lab.ts up --engine DIR
set -euo pipefail
if [ $# -lt 1 ] || [ $# -gt 2 ] || [ "${1#-}" != "$1" ]; then
  echo "Usage: scripts/engine.sh DIR [SUITE]" >&2
  exit 2
fi
suite=${2:-sid}
for tool in apt-get dpkg-deb; do
  if ! command -v $tool >/dev/null 2>&1; then
    echo "engine: $tool not found: the packages of Debian are loaded with it" >&2
    exit 1
  fi
done

# Whole, as apt takes relative paths from elsewhere.
dir=$(realpath -m -- "$1")
mkdir -p "$(dirname "$dir")"
# Two at once load it once.
exec 9<"$(dirname "$dir")"
flock 9
if [ -x "$dir/usr/sbin/dockerd" ]; then exit 0; fi
# Beside its place and then moved there: a download that was cut off leaves nothing that looks complete.
place=$(mktemp -d "$dir.XXXXXX")
trap 'rm -rf "$place"' EXIT
mkdir -p "$place"/apt/{lists/partial,cache/archives/partial,parts} "$place/root"

# Where this machine has its packages from, whatever form its list of sources has.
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
# The programs, and those libraries that are older on a machine of the release before.
packages=(docker.io containerd runc tini libc6 libsystemd0 libseccomp2 libcap2)
# Parts of docker.io and tini in older releases.
for package in docker-cli tini-static; do
  if [ -n "$(apt-cache "${apt[@]}" madison $package)" ]; then packages+=("$package"); fi
done
(cd "$place/apt/cache" && apt-get "${apt[@]}" download "${packages[@]}")
for package in "$place"/apt/cache/*.deb; do dpkg-deb -x "$package" "$place/root"; done
chmod 755 "$place/root"
mv -T "$place/root" "$dir"
