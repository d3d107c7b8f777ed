#!/bin/bash
# The work of a node that is a virtual machine, after scripts/uml/init: it runs the commands of a serial line.
# Each answer is a line with the exit status and the output in base64. The first one tells that the machine is ready.
set -euo pipefail
for each in /opt /var/lib /var/log; do mount -t tmpfs tmpfs $each; done
rm -rf /etc/cni /etc/plait /etc/crio /etc/resolv.conf
echo 'nameserver 127.0.0.1' >/etc/resolv.conf
cp -r /run/host/etc/. /etc
mkdir -p /etc/kubernetes/manifests
# A kubelet needs the processor's clock speed, which this kernel leaves out.
printf 'processor : 0\ncpu MHz : 1000.0\nphysical id : 0\ncore id : 0\n' >/run/cpuinfo
mount --bind /run/cpuinfo /proc/cpuinfo
mount --make-rshared /
modprobe 8021q

exec <>/dev/ttyS1 >&0
echo 0
while read -r line; do
    status=0
    (eval "$line") </dev/null >/run/output 2>&1 || status=$?
    echo "$status $(base64 -w0 /run/output)"
done
