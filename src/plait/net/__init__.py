"""The I/O shells, which connect the pure cores to sockets, the kernel, files and other programs.

ovs/          Open vSwitch: its database, OpenFlow and its control sockets
devices/      network devices and namespaces
ip/           netlink, and the host's addresses, routes and DNS servers
netfilter/    Plait's own tables in nftables, and the connection tracker
firewall/     the operator's firewall on the host
host_uplink/  the kernel's side of the host uplink
docker/       the client of the Docker Engine API
containers/   sockets and files inside a container's namespaces
transport/    streams, TLS and sockets
http/         HTTP clients and the agent's server
processes/    other programs, and processes that outlive the agent
disk/         files and folders
"""
