"""Protocols that a host answers on behalf of its networks: DHCP, DHCPv6, router advertisements. Pure.

    identity        addresses and MACs that the host answers from
    lease           the options of a port for DHCP        dhcp      the answers to a client
    assignment      the options of a port for DHCPv6      dhcpv6    the answers to a client
    router_advertisements   those of a network, and when they are sent unasked
    querier         when endpoints are asked for their multicast groups, and when a group ends
    host_probes     which other hosts this one probes, and when it misses one

Every host answers its own ports from its view. Intent has assigned all addresses before, so the host stores
no leases, and a restart or a move between hosts changes no answer.
"""
