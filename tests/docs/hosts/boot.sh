#!/bin/bash
# boot.sh NAME EMPTY-DIRECTORY PYTHON PACKAGES CHECKOUT
# Builds an empty host in memory, and becomes its systemd. It must be the first process of new namespaces.
set -eu
[ $$ = 1 ]
umask 022
name=$1 here=$5/tests/docs/hosts

lend() { mkdir -p "$2" && mount --bind -o ro "$1" "$2"; }

# The overlay keeps the doctor from reporting a data directory in memory.
mount -t tmpfs -o size=8g memory "$2"
cd "$2"
mkdir lower upper work root
mount -t overlay -o lowerdir=lower,upperdir=upper,workdir=work disk root
cd root
mkdir -p dev etc/{prometheus,systemd} mnt proc root run sys var/{lib,log}
mkdir -m 1777 tmp var/tmp

lend /usr usr
lend "$3" lent/python
lend "$4" lent/packages
lend "$here" lent/checkout/tests/docs/hosts
cp -a "$5/raftkv" lent/checkout # An edit during the test must not change the version of a member.
ln -s usr/{bin,sbin,lib,lib64} .
mount -t tmpfs -o mode=755 local usr/local
cp -r "$here/bin" usr/local/bin
cp -r "$here/units" etc/systemd/system

echo root:x:0:0::/root:/bin/sh >etc/passwd
echo root:x:0: >etc/group
echo "127.0.0.1 localhost $name" >etc/hosts
echo "$name" >etc/hostname
touch etc/login.defs
cat /proc/sys/kernel/random/uuid >etc/boot-id
tr -d - <etc/boot-id >etc/machine-id

# systemd can change no setting of the kernel, and sees no real device or foreign cgroup.
mount -t proc proc proc
lend proc/sys proc/sys
mount -t sysfs -o ro sysfs sys
mount -t cgroup2 cgroup2 sys/fs/cgroup
mount -t tmpfs -o mode=755 dev dev
cp -a /dev/{null,zero,full,random,urandom,tty} dev
mkdir dev/pts
mount -t devpts -o newinstance devpts dev/pts
ln -s pts/ptmx dev/ptmx

pivot_root . mnt
umount --lazy /mnt
mount --make-rshared /
exec env -i container=test SYSTEMD_UNIT_PATH=/etc/systemd/system SYSTEMD_GENERATOR_PATH=/none \
  SYSTEMD_ENVIRONMENT_GENERATOR_PATH=/none /lib/systemd/systemd --unit=multi-user.target
