#!/bin/sh
# Refuses a downgrade that dpkg cannot see, and keeps the old binary for a rollback.
# Arguments: install or upgrade, and the previous version of the package. scripts/release/deb.ts fills in the version.
set -e
case $1 in install | upgrade) ;; *) exit 0 ;; esac
unset BUN_BE_BUN BUN_OPTIONS
new=@VERSION@
binary=/usr/bin/shoal

# "shoal upgrade" and install.sh change the binary without telling dpkg. An older manager may be unable to rejoin.
running=$(PATH=/usr/local/bin:/usr/bin shoal --version 2>/dev/null | cut -d' ' -f1)
if [ "$running" != "${2:-}" ] && dpkg --compare-versions "$running" gt $new 2>/dev/null; then
  echo "This host runs shoal $running, which is newer than this package ($new); nothing was changed." >&2
  echo "Install the package of version $running or later, or downgrade with \"shoal upgrade\" first." >&2
  exit 1
fi

# If an earlier upgrade was unpacked but never configured, its saved binary is the last one that ran.
if [ "$1" = upgrade ] && [ -e $binary ] && [ ! -e $binary.previous ]; then ln $binary $binary.previous; fi
