#!/bin/sh
# Opens one TCP connection to each ADDRESS:PORT argument, and prints "@probe ADDRESS:PORT RESULT SOURCE".
# RESULT is open, refused, unreachable, or unknown if bash is missing. SOURCE is this host's address on that route.
set -eu
for target in "$@"; do
  (
    address=${target%:*}
    source=$(ip -4 route get "$address" 2>/dev/null | sed -n 's/.* src \([0-9.]*\).*/\1/p')
    # shellcheck disable=SC2016 # The inner shell expands these.
    if ! command -v bash >/dev/null; then result=unknown
    elif error=$(timeout 5 bash -c 'exec 3<>"/dev/tcp/$0/$1"' "$address" "${target#*:}" 2>&1); then result=open
    else case $error in *refused*) result=refused ;; *) result=unreachable ;; esac; fi
    echo "@probe $target $result $source"
  ) &
done
wait
