"""Groups of OpenFlow match fields that many tables declare."""

PROTOCOL = "eth_type ip_proto"
ADDRESSES = "ipv4_src ipv4_dst ipv6_src ipv6_dst"
PORTS = "tcp_src tcp_dst udp_src udp_dst sctp_src sctp_dst icmpv4_type icmpv4_code icmpv6_type icmpv6_code"
