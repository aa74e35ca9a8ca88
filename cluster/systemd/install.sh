#!/bin/sh
# Installs raftkv from this checkout in /opt/raftkv, with a systemd service that uses TLS. Run it as root.
# It starts nothing, and keeps existing settings and units, so it also upgrades. docs/production.md has the next steps.
#
# A running process imports some modules late, so its files must not change. Each installation therefore gets its own
# directory in /opt/raftkv/versions, and the link /opt/raftkv/bin/raftkv leads to the newest one.
set -eu
umask 022
cd "$(dirname "$0")"

case "$# ${1-}" in
"3 member" | "4 member")
  service=raftkv
  drop_ins="tls.conf hardened.conf"
  edits="s|http://|https://|g; s|^\(RAFTKV_NAME=\).*|\1$2|; s|^\(RAFTKV_INITIAL_CLUSTER=\).*|\1$3|"
  ;;
"2 backup")
  service=raftkv-backup
  drop_ins="backup-keys.conf hardened.conf"
  edits="s|^\(RAFTKV_ENDPOINTS=\).*|\1$2|"
  ;;
*)
  echo "usage: $0 member NAME NAME=https://HOST:2380,... [ZONE]" >&2
  echo "       $0 backup https://HOST:2379,..." >&2
  exit 2
  ;;
esac

top=/opt/raftkv
mkdir -p $top/bin $top/versions
previous=$(readlink -f $top/bin/raftkv)
new=$(mktemp -d "$top/versions/$(date -u +%Y%m%d-%H%M%S)-XXXX")
trap 'rm -rf "$new"' EXIT
trap 'exit 1' HUP INT TERM
chmod 755 "$new"

# Install the tested versions of all dependencies, without the development tools.
sed -n 's/^\([a-z][a-z0-9-]*==[^ ;]*\).*/\1/p' ../../requirements.lock >"$new/constraints.txt"
python3 -m venv "$new"
"$new/bin/pip" install --quiet --disable-pip-version-check --constraint "$new/constraints.txt" '../..[server]'
"$new/bin/raftkv" --version >/dev/null

# The rename is atomic, so a member that starts meanwhile gets one whole version.
trap - EXIT
ln -sf "$new/bin/raftkv" $top/bin/raftkv.new
mv -T $top/bin/raftkv.new $top/bin/raftkv
ln -sf $top/bin/raftkv /usr/local/bin/raftkv

# Keep the previous version for a rollback, and those from which a process was started.
for old in "$top"/versions/*; do
  if [ "$old/bin/raftkv" -ef "$previous" ] || [ "$old" = "$new" ]; then
    continue
  fi
  if ! echo "$old/" | grep -qsFf - /proc/[0-9]*/cmdline; then
    rm -rf "$old"
  fi
done

id raftkv >/dev/null 2>&1 || useradd --system --user-group --no-create-home --shell /usr/sbin/nologin raftkv

# Only root can read settings and keys. systemd passes them to the service.
settings=/etc/raftkv/$service.env
text=$(sed "$edits" $service.env)
[ -z "${4-}" ] || text=$(printf '%s\n\n# The data centre or rack of this host.\nRAFTKV_ZONE=%s' "$text" "$4")
umask 077
mkdir -p /etc/raftkv/certs
[ -e $settings ] || printf '%s\n' "$text" >$settings

unit=/etc/systemd/system/$service.service
if [ ! -e $unit ]; then
  install -D -m 644 -t $unit.d $drop_ins
  install -m 644 $service.service $unit
fi
systemctl daemon-reload
echo "installed $service.service, with its settings in $settings"
