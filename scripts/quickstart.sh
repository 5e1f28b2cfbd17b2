#!/usr/bin/env bash
# Creates a cluster of three simulated hosts on this machine, sends requests to a service, and removes the cluster.
# Needs Debian or Ubuntu, and root. Everything runs in network namespaces of its own.
#   scripts/quickstart.sh           run the demonstration
#   scripts/quickstart.sh --keep    leave the cluster running afterwards
#   scripts/quickstart.sh --down    remove the cluster that --keep left
set -euo pipefail
cd "$(dirname "$0")/.."
unset BUN_OPTIONS BUN_BE_BUN BUN_INSPECT || true
if [ "$(id -u)" != 0 ]; then
  echo "quickstart: needs root (namespaces, Docker engines); run: sudo $0 $*" >&2
  exit 1
fi
scripts/setup.sh --lab-only
exec node_modules/.bin/bun scripts/quickstart.ts "$@"
