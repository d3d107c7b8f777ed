"""The shapes by which Docker's rules are told from the operator's."""

import pytest

from plait.net.firewall.docker_rules import is_written_by_docker
from plait.net.firewall.listing import Table

WITHIN = "-i docker_gwbridge -o docker_gwbridge"
TO_PORT = f"-A DOCKER -d 172.18.0.2/32 {WITHIN} -p tcp -m tcp --dport 80"
TO_NEIGHBOURS = f"-A DOCKER {WITHIN} -p ipv6-icmp -m icmp6 --icmpv6-type"


@pytest.mark.parametrize(
    ("rule", "is_dockers"),
    [
        (f"{TO_PORT} -m conntrack ! --ctorigdst 172.18.0.2 -j ACCEPT", True),
        (f"{TO_PORT} -m conntrack ! --ctorigdst 172.18.0.2 -j DROP", False),
        (f"{TO_PORT} -j ACCEPT", False),
        (f"{TO_NEIGHBOURS} 135 -j ACCEPT", True),
        (f"{TO_NEIGHBOURS} 136 -j ACCEPT", True),
        (f"{TO_NEIGHBOURS} 128 -j ACCEPT", False),
    ],
)
def test_the_exceptions_of_a_bridge_without_icc_are_dockers(rule, is_dockers):
    assert is_written_by_docker(Table("iptables", "filter", (4, 6)), rule, ()) == is_dockers
