#!/bin/sh
# Stops the agent when the package is removed. During an upgrade, the agent keeps running.
set -e
if [ "$1" = remove ]; then /usr/share/shoal/install.sh --package-remove; fi
