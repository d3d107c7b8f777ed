#!/bin/bash
# The first process of a node, with mounts and process ids of its own: box.sh NAME FOLDER PRIVATE
# The node gets its own /etc, /opt, /run and /var/lib. FOLDER has its files, and PRIVATE is a place for its mounts.
set -euo pipefail
name=$1 folder=$2 own=$3/$1

mount -t tmpfs tmpfs "$3"
mkdir -p "$own"/{etc,etc-work}
[ ! -d "$folder/../package" ] || mount -t overlay overlay -o "lowerdir=$folder/../package/usr:/usr" /usr
for each in /run /opt /var/lib /var/log /usr/lib/cni; do
    [ $each != /usr/lib/cni ] || cp $each/loopback "$own"
    mount -t tmpfs tmpfs $each
done
mv "$own/loopback" /usr/lib/cni
mount -t overlay overlay -o "lowerdir=/etc,upperdir=$own/etc,workdir=$own/etc-work" /etc
rm -rf /etc/cni /etc/plait /etc/crio /etc/resolv.conf
echo 'nameserver 127.0.0.1' >/etc/resolv.conf
cp -r "$folder/etc/." /etc
mkdir -p /etc/kubernetes/manifests
# A kubelet sets these for the whole machine, unless it finds them so: it gets plain files instead.
for setting in vm/overcommit_memory=1 vm/panic_on_oom=0 kernel/panic=10 kernel/panic_on_oops=1 \
    kernel/keys/root_maxkeys=1000000 kernel/keys/root_maxbytes=25000000; do
    echo "${setting#*=}" >"$own/${setting//\//.}"
    [ ! -e "/proc/sys/${setting%=*}" ] || mount --bind "$own/${setting//\//.}" "/proc/sys/${setting%=*}"
done
mount --make-rshared /
hostname "$name"
touch "$folder/ready"
# bash reaps the orphans.
while sleep 3600 & wait $!; do :; done
