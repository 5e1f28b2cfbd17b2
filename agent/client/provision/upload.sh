#!/bin/sh
# Installs the gzip-compressed binary on standard input. Runs as root.
# Arguments: the text of install.sh, then its options.
set -eu
# Not /tmp, which is often a small tmpfs.
dir=$(mktemp -d /var/tmp/shoal-install.XXXXXX)
trap 'rm -rf "$dir"' EXIT
trap 'exit 1' HUP INT PIPE TERM
printf '%s' "$1" >"$dir/install.sh"
shift
gzip -dc >"$dir/shoal"
# The output goes to a file, so that the installer finishes even if the connection breaks.
status=0
umask 022
flock -o /run/shoal-install.lock sh "$dir/install.sh" --binary "$dir/shoal" "$@" </dev/null >"$dir/log" 2>&1 ||
  status=$?
if [ $status != 0 ]; then grep -v '^  \(ok\|note\) ' "$dir/log" >&2; fi
exit $status
