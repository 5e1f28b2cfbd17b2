#!/bin/sh
# Prints the facts about a host that facts.ts parses, as lines of "@NAME VALUE". Runs as root.
# Arguments: the text of install.sh, then its options.
set -eu
installer=$1
shift
fact() { sed "s/^/@$1 /"; }

# The installation of an interrupted run may still be finishing.
if [ -e /run/shoal-install.lock ]; then flock -w 150 /run/shoal-install.lock true || true; fi

uname -n | fact hostname
uname -m | fact machine
if [ -d /run/systemd/system ]; then echo yes | fact systemd; fi
if [ -e /usr/share/shoal/install.sh ]; then echo yes | fact package; fi
getent group docker | fact docker-group
ip -o -4 address show scope global up | fact address
ss -Hltnp | fact listener
if command -v shoal >/dev/null; then
  shoal --version | fact version
  # The init or join of an interrupted run may still be finishing, or systemd may be restarting the agent.
  for _ in $(seq 30); do
    state=$(timeout 40 shoal status --socket /run/shoal/docker.sock) || true
    case $state in
      *'"state": "pending"'*) ;;
      *'"state"'*) break ;;
      *) systemctl is-active shoal 2>/dev/null | grep -Eqx 'active|activating|deactivating' || break ;;
    esac
    sleep 1
  done
  printf '%s\n' "$state" | fact status
fi
if [ -e /var/lib/shoal/node.json ]; then echo yes | fact member; fi
{
  status=0
  timeout 120 sh -c "$installer" install.sh --check "$@" 2>&1 || status=$?
  echo "exit $status"
} | fact check
