#!/bin/sh
# Deletes the state and the settings on purge. dpkg has already removed install.sh at this point.
set -e
state=/var/lib/shoal
case $1 in
  abort-upgrade) rm -f /usr/bin/shoal.previous ;;
  remove) if [ -d /run/systemd/system ]; then systemctl daemon-reload || true; fi ;;
  purge)
    if [ -e /usr/local/bin/shoal ]; then
      echo "Kept $state and /etc/shoal, because install.sh has installed shoal in /usr/local/bin."
    elif [ -e $state/node.json ]; then
      echo "Kept $state and /etc/shoal, because this host is still in a cluster."
      echo "To delete them, install the package, run \"docker swarm leave\" against shoal, and purge it again."
    else
      rm -rf $state /etc/shoal /etc/systemd/system/shoal.service.d
    fi
    ;;
esac
