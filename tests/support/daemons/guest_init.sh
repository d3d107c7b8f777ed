#!/bin/busybox sh
# The whole system of the tests' guest: DHCP, a web page, and a shell at TCP ports 22 and 23.
# udhcpc(8) runs this file, too.
if [ $$ != 1 ]; then
    [ "$1" = bound ] || exit 0
    ip link set eth0 mtu "${mtu:-1500}"
    ip address add "$ip/$mask" dev eth0
    [ -z "$router" ] || ip route add default via "$router"
    echo "nameserver ${dns%% *}" >/etc/resolv.conf
    exit 0
fi
/bin/busybox --install -s /bin
mount -t proc proc /proc
mount -t sysfs sysfs /sys
mount -t devtmpfs devtmpfs /dev
for module in failover net_failover virtio_net e1000; do
    insmod "/modules/$module.ko"
done
ip link set lo up
ip link set eth0 up
echo 'a guest' >/etc/index.html
httpd -h /etc
nc -ll -p 23 -e /bin/sh &
nc -ll -p 22 -e /bin/sh &
exec udhcpc -f -i eth0 -s /init -O mtu -T 1 -A 1
