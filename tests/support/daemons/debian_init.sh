#!/bin/busybox sh
# The first program of the tests' Debian guest. It sets networkd as netplan's `dhcp4: true` does, and starts systemd.
/bin/busybox --install -s /bin
for module in failover net_failover virtio_net e1000; do
    busybox insmod "/modules/$module.ko"
done
mkdir -p /etc/systemd/network /etc/systemd/system /tmp /run /var/tmp
echo ID=debian >/etc/os-release
: >/etc/machine-id
ln -sf /run/systemd/resolve/stub-resolv.conf /etc/resolv.conf
cat >/etc/systemd/network/10-all.network <<END
[Match]
Name=e*
[Network]
DHCP=ipv4
LinkLocalAddressing=ipv6
[DHCP]
RouteMetric=100
UseMTU=true
UseDomains=true
END
cat >/etc/systemd/system/shell.service <<END
[Unit]
DefaultDependencies=no
Wants=systemd-udev-trigger.service systemd-networkd.service systemd-resolved.service systemd-networkd-wait-online.service
After=systemd-resolved.service systemd-networkd-wait-online.service
[Service]
ExecStart=/bin/busybox nc -ll -p 22 -e /bin/sh
END
# On a busy machine, an emulated guest misses every timeout.
printf '[Manager]\nDefaultTimeoutStartSec=infinity\n' >/etc/systemd/system.conf
sed -i 's/^ExecStart=.*/& --timeout=0/' /usr/lib/systemd/system/systemd-networkd-wait-online.service
mount -t proc proc /proc
systemd-sysusers
exec /usr/lib/systemd/systemd --unit=shell.service --show-status=yes --service-watchdogs=no
