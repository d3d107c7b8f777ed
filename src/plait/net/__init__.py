"""The I/O shells, which connect the pure cores to sockets, the kernel, files and other programs.

Open vSwitch
    vswitch/             the desired bridges, ports and tunnels, kept in the switch's database
    ovsdb                a connection to an OVSDB server
    openflow             an OpenFlow connection: requests and events
    openflow_link        the OpenFlow session on an asyncio transport
    appctl               commands to a daemon's control socket
    packet_sockets       the tuning of the userspace datapath's sockets

Network devices and namespaces
    links                veth pairs and taps for endpoints
    host_links           the same from an event loop, on this host or a remote one
    link_notices         hides the set-up of these pairs from sockets that follow links
    endpoint_mtu         the MTU of running endpoints
    offloads             a device's offloads, as ethtool sets them
    sysctl               the kernel's network settings
    packet_sizes         a device's GSO and GRO limits
    isolation            isolates endpoints' devices from the host's kernel
    wireguard            WireGuard devices
    namespaces           creates, finds and enters network namespaces
    host_services        the namespace for DNS, health checks and other services of the host
    inventory            a listing of a namespace's settings that may depend on a device

Netlink, addresses and routes
    netlink_messages     netlink's requests and responses
    netlink              queries about the datapath, devices and addresses, and their changes
    routing              the host's addresses and its main routing table
    source_address       the source address that the kernel chooses for a destination
    own_addresses        the addresses at which other hosts may reach this one
    host_dns             the host's DNS servers

Firewall, NAT and conntrack
    firewall/            the operator's firewall on the host
    host_uplink/         the kernel's side of the host uplink
    nftables             Plait's own tables
    host_networks_guard  the table that reserves the host's interfaces in networks for its own programs
    conntrack            deletes and counts conntrack entries
    conntrack_entries    reads, pins and replaces single TCP entries

Docker and containers
    docker/              the client of the Docker Engine API
    dockerd              the running dockerd and its files
    dns_redirect         intercepts a container's queries to Docker's resolver
    listeners            a container's listening sockets and connections
    keepalives           sends keepalives on a container's TCP connections

Sockets and HTTP
    stream               opens unix, TCP and TLS streams
    tls_server           a server's TLS context that follows its files
    unix_socket          a unix socket that only one process may serve
    sockets              whether a port of the host is free, and which process uses it
    lent_sockets         borrows another process's sockets, to set their options
    gossip               the UDP and TCP sockets of gossip
    http_client          the HTTP client for URLs
    http_server          the agent's HTTP server
    unix_http            HTTP on unix sockets, for container engines

Processes and files
    programs             runs and launches other programs
    process_id           identifies a process by its pid and start time
    reexec               lets a long-running process load updated code
    notify               notifies systemd
    poller               a small event loop for processes without asyncio
    threads              work in a thread
    files                replaces files atomically
    folders              the size, the date and the digest of a folder's files
    foreign_files        files as another process sees them
    build                the commit that this installation was built from
"""
