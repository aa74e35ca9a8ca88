#!/bin/bash
# run.sh EMPTY-DIRECTORY PYTHON PACKAGES CHECKOUT
# Boots the backup host, and prints the ID of its systemd. Removes it when stdin ends, so also if the test is killed.
set -eu
cd "$1"
mkdir cgroups memory
mount -t cgroup2 cgroup2 cgroups
group=cgroups/raftkv-guide-$$
mkdir $group

remove() {
  echo 1 >$group/cgroup.kill
  while grep -q 'populated 1' $group/cgroup.events; do sleep 0.05; done
  find $group -depth -type d -delete
}
trap remove EXIT

(
  echo 0 >$group/cgroup.procs
  exec unshare --mount --net --pid --uts --ipc --cgroup --kill-child "${0%/*}/boot.sh" backup memory "${@:2}"
) >&2 &
disown
until pid=$(pgrep --parent $! --exact systemd) && [ -S "/proc/$pid/root/run/systemd/private" ]; do
  kill -0 $!
  ((SECONDS < 60))
  sleep 0.05
done
echo "$pid"
read -r || true
