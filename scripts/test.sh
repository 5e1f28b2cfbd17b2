#!/usr/bin/env bash
# Installs the test dependencies (Debian or Ubuntu, as root) and runs the gate. Works in a fresh clone.
#   scripts/test.sh [--quick | --area NAME | --changed [BASE] | --full] [PATH...]    see --help
set -euo pipefail
cd "$(dirname "$0")/.."
unset BUN_OPTIONS BUN_BE_BUN BUN_INSPECT || true
scripts/setup.sh --build-only
# --help validates the other arguments, so a typo fails before the Debian packages are installed.
node_modules/.bin/bun scripts/check.ts --help "$@" >/dev/null
case " $* " in
  *" --quick "* | *" --list "* | *" --help "* | *" -h "*) ;;
  *) scripts/setup.sh ;;
esac
exec node_modules/.bin/bun scripts/check.ts "$@"
