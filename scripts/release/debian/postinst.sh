#!/bin/sh
# Starts or restarts the agent. scripts/release/deb.ts fills in the version.
set -e
[ "$1" = configure ] || exit 0
binary=/usr/bin/shoal
# A package that was unpacked twice but never configured has nothing to roll back to.
if [ -z "${2:-}" ]; then rm -f $binary.previous; fi
/usr/share/shoal/install.sh --package-configure

# After a rollback, apt's next run configures the package again, with the restored binary.
unset BUN_BE_BUN BUN_OPTIONS
running=$($binary --version | cut -d' ' -f1)
if [ "$running" != @VERSION@ ]; then
  echo "Warning: $binary is version $running, not @VERSION@. To replace it, reinstall the package." >&2
fi
