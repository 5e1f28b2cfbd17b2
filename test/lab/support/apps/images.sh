#!/usr/bin/env bash
# Builds one artifact for the application tests, without an image registry. Installs and starts nothing on this machine.
#   images.sh debian FILE BUN    root file system with Debian's nginx, PostgreSQL, Redis and etcd, and the binary BUN
#   images.sh web FILE           the same with PHP-FPM, MariaDB and Mosquitto instead of etcd and BUN
#   images.sh haproxy FILE       root file system with HAProxy from this machine's Debian release
#   images.sh haproxy-sid FILE   the same from Debian sid
#   images.sh restic FILE        root file system like that of the official restic image, with 0.18 from Debian 13
#   images.sh restic-0.14 FILE   the same with the oldest supported version, from Debian 12
#   images.sh lego FILE          root file system like that of the official lego image, with lego from Debian sid
#   images.sh acme-sid DIR       an unpacked root file system with Pebble and Knot DNS from Debian sid
#   images.sh keepalived FILE    root file system with keepalived
#   images.sh traefik FILE       root file system with Traefik from conda-forge
#   images.sh compose FILE       the Docker Compose binary from conda-forge
#   images.sh rclone FILE        the rclone binary from conda-forge, which serves S3
#   images.sh nomad FILE         the Nomad binary from conda-forge, for a benchmark
#   images.sh etcd-sid DIR       an unpacked root file system with etcd from Debian sid, for a benchmark
# An existing FILE is kept. Exit code 3 means that conda-forge is unavailable.
set -euo pipefail
if [ $# -lt 2 ]; then
  echo "Usage: images.sh debian FILE BUN | web FILE | haproxy[-sid] FILE | traefik FILE | compose FILE" \
    "| restic[-0.14] FILE | keepalived FILE | lego FILE | acme-sid DIR | rclone FILE | nomad FILE | etcd-sid DIR" >&2
  exit 2
fi
file=$(realpath -m -- "$2")
mkdir -p "$(dirname "$file")"
# Concurrent runs build the file once.
exec 9>"$file.lock"
flock 9
if [ -e "$file" ]; then exit 0; fi
# The result is renamed into place, so an interrupted run leaves nothing that looks complete.
work=$(mktemp -d "$file.XXXXXX")
trap 'rm -rf "$work"' EXIT
root=$work/root
suite=
unneeded='perl|llvm|libz3|libpam-|libc-'

# Unpacks busybox, the packages and their libraries. Private package lists leave the machine's apt state untouched.
unpack() {
  mkdir -p "$work"/apt/{lists/partial,cache/archives/partial} "$work/debs"
  touch "$work/apt/status"
  local apt=(
    -o "Dir::State::lists=$work/apt/lists"
    -o "Dir::State::status=$work/apt/status"
    -o "Dir::Cache=$work/apt/cache"
    -o APT::Sandbox::User=root
    -o Acquire::Retries=3
    -o Acquire::Languages=none
  )
  if [ -n "$suite" ]; then
    local uri
    # shellcheck disable=SC2016 # apt expands $(REPO_URI).
    uri=$(apt-get indextargets --format '$(REPO_URI)' 'Created-By: Packages' 'Component: main' | sed -n 1p)
    echo "deb [signed-by=/usr/share/keyrings/debian-archive-keyring.gpg] $uri $suite main" > "$work/apt/sources.list"
    apt+=(-o "Dir::Etc::sourcelist=$work/apt/sources.list" -o "Dir::Etc::sourceparts=$work/apt/none")
  fi
  apt-get -qq "${apt[@]}" update
  # Perl, PAM modules and the like only serve installation scripts, and LLVM only PostgreSQL's optional JIT.
  local packages
  packages=$(apt-get "${apt[@]}" -s install --no-install-recommends busybox libc6 "$@" |
    awk '$1 == "Inst" { print $2 }' |
    grep -E -e '^(lib|zlib|busybox|tzdata|haproxy|restic|nginx|redis|etcd|php|mariadb|mosquitto)' \
      -e '^postgresql-(client-)?[0-9]' -e '^(keepalived|lego|pebble|knot)' |
    grep -vE "$unneeded")
  # shellcheck disable=SC2086 # One argument per package.
  (cd "$work/debs" && apt-get -qq "${apt[@]}" download $packages)
  mkdir -p "$root"/{etc,data,run,var/log/nginx,var/lib/nginx,usr/local/bin}
  install -d -m 1777 "$root/tmp"
  for dir in bin sbin lib lib64; do
    mkdir -p "$root/usr/$dir"
    ln -s "usr/$dir" "$root/$dir"
  done
  ln -s /run "$root/var/run"
  for deb in "$work"/debs/*.deb; do
    dpkg-deb --fsys-tarfile "$deb" |
      tar -x -C "$root" --keep-directory-symlink --exclude=./usr/share/{doc,man,locale}
  done
  # Another suite's busybox needs that suite's C library.
  local libraries=("$root"/usr/lib/*-linux-gnu)
  loaders=("${libraries[0]}"/ld-linux-*.so.?)
  for applet in $("${loaders[0]}" --library-path "${libraries[0]}" "$root/bin/busybox" --list); do
    if [ ! -e "$root/bin/$applet" ]; then ln -s busybox "$root/bin/$applet"; fi
  done
  printf '%s\n' root:x:0:0::/:/bin/sh postgres:x:999:999::/tmp:/bin/sh nobody:x:65534:65534::/:/bin/false \
    > "$root/etc/passwd"
  printf '%s\n' root:x:0: postgres:x:999: nogroup:x:65534: > "$root/etc/group"
  echo 'hosts: files dns' > "$root/etc/nsswitch.conf"
}

conda() {
  if ! command -v micromamba >/dev/null 2>&1; then
    echo "micromamba is not installed" >&2
    exit 3
  fi
  if ! micromamba create -y -q -p "$work/env" --override-channels -c conda-forge "$1" >&2; then
    echo "micromamba failed to install $1 from conda-forge" >&2
    exit 3
  fi
}

case $1 in
  debian)
    unpack nginx postgresql redis-server etcd-server etcd-client libstdc++6
    for program in "$root"/usr/lib/postgresql/*/bin/*; do ln -s "${program#"$root"}" "$root/usr/local/bin/"; done
    chown 999:999 "$root/data"
    cp "$3" "$root/usr/local/bin/bun"
    tar -C "$root" -cf "$work/result" .
    ;;
  web)
    unpack nginx postgresql redis-server php-fpm php-mysql mariadb-server mosquitto mosquitto-clients
    for program in "$root"/usr/lib/postgresql/*/bin/*; do ln -s "${program#"$root"}" "$root/usr/local/bin/"; done
    for program in "$root"/usr/sbin/php-fpm*; do ln -s "${program#"$root"}" "$root/usr/local/bin/php-fpm"; done
    for account in www-data:33 mysql:998 mosquitto:1883; do
      echo "${account%:*}:x:${account#*:}:${account#*:}::/tmp:/bin/sh" >> "$root/etc/passwd"
      echo "${account%:*}:x:${account#*:}:" >> "$root/etc/group"
    done
    tar -C "$root" -cf "$work/result" .
    ;;
  haproxy | haproxy-sid)
    if [ "$1" = haproxy-sid ]; then suite=sid; fi
    unpack haproxy
    tar -C "$root" -cf "$work/result" .
    ;;
  restic | restic-0.14)
    # Ubuntu's mirrors lack these suites, so there the tests get Ubuntu's own restic.
    if grep -qx ID=debian /etc/os-release; then
      if [ "$1" = restic ]; then suite=trixie; else suite=bookworm; fi
    fi
    unpack restic
    # The official image has Alpine's CA bundle. Debian's is generated during installation, so this machine's is used.
    install -D -m 644 /etc/ssl/certs/ca-certificates.crt "$root/etc/ssl/certs/ca-certificates.crt"
    ln -s certs/ca-certificates.crt "$root/etc/ssl/cert.pem"
    rm -r "$root"/usr/lib/*/gconv "$root/data"
    tar -C "$root" -cf "$work/result" .
    ;;
  keepalived)
    # Its SNMP library is linked with Perl.
    unneeded=${unneeded#perl|}
    unpack keepalived
    tar -C "$root" -cf "$work/result" .
    ;;
  lego)
    suite=sid
    unpack lego
    mv "$root/usr/bin/lego" "$root/lego"
    rm -rf "$root"/usr/lib/*/gconv
    tar -C "$root" -cf "$work/result" .
    ;;
  acme-sid)
    suite=sid
    unpack pebble knot knot-dnsutils
    ln -s "${loaders[0]#"$root"/}" "$root/loader"
    mv "$root" "$work/result"
    ;;
  traefik)
    conda traefik
    unpack
    cp "$work/env/bin/traefik" "$root/usr/local/bin/"
    tar -C "$root" -cf "$work/result" .
    ;;
  compose)
    conda docker-compose
    cp "$work/env/bin/docker-compose" "$work/result"
    ;;
  rclone | nomad)
    conda "$1"
    cp "$work/env/bin/$1" "$work/result"
    ;;
  etcd-sid)
    suite=sid
    unpack etcd-server etcd-client
    ln -s "${loaders[0]#"$root"/}" "$root/loader"
    mv "$root" "$work/result"
    ;;
  *)
    echo "Unknown artifact $1: use debian, web, haproxy[-sid], restic[-0.14], traefik, compose," \
      "keepalived, lego, acme-sid, rclone, nomad or etcd-sid" >&2
    exit 2
    ;;
esac
mv -T "$work/result" "$file"
