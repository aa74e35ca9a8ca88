#!/bin/sh
# Installs raftkv from this checkout in /opt/raftkv, with a systemd service that uses TLS. Run it as root.
# It starts nothing, and keeps existing settings and units, so it also upgrades. docs/production.md has the next steps.
set -eu
umask 022
cd "$(dirname "$0")"

case "$# ${1-}" in
"3 member")
  service=raftkv
  drop_ins="tls.conf hardened.conf"
  edits="s|http://|https://|g; s|^\(RAFTKV_NAME=\).*|\1$2|; s|^\(RAFTKV_INITIAL_CLUSTER=\).*|\1$3|"
  ;;
"2 backup")
  service=raftkv-backup
  drop_ins=backup-keys.conf
  edits="s|^\(RAFTKV_ENDPOINTS=\).*|\1$2|"
  ;;
*)
  echo "usage: $0 member NAME NAME=https://HOST:2380,..." >&2
  echo "       $0 backup https://HOST:2379,..." >&2
  exit 2
  ;;
esac

python3 -m venv /opt/raftkv
/opt/raftkv/bin/pip install --quiet --disable-pip-version-check '../..[server]'
ln -sf /opt/raftkv/bin/raftkv /usr/local/bin/raftkv
id raftkv >/dev/null 2>&1 || useradd --system --user-group --no-create-home --shell /usr/sbin/nologin raftkv

# Only root can read settings and keys. systemd passes them to the service.
settings=/etc/raftkv/$service.env
text=$(sed "$edits" $service.env)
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
