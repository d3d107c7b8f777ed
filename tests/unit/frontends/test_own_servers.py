"""Who asks the DNS servers of podman's `--dns`."""

import pytest

from plait.frontends.podman.own_servers import DnsPlan, plan_dns
from plait.model.entities import OtherNames

OURS = ("10.5.0.1",)


@pytest.mark.parametrize(
    ("own", "offered", "expected"),
    [
        ((), OURS, DnsPlan(OURS)),
        (("192.0.2.11", "2001:db8::1"), OURS, DnsPlan(OURS, ("192.0.2.11", "2001:db8::1"))),
        (("10.5.0.1", "192.0.2.11"), OURS, DnsPlan(OURS, ("192.0.2.11",))),
        (OURS, ("192.0.2.53",), DnsPlan(OURS)),
        (("192.0.2.11",), ("192.0.2.53",), DnsPlan(("192.0.2.11",))),
        (("10.5.0.53",), OURS, DnsPlan((*OURS, "10.5.0.53"), (), OtherNames.REFUSE)),
        (("::1",), OURS, DnsPlan((*OURS, "::1"), (), OtherNames.REFUSE)),
    ],
)
def test_the_resolver_asks_the_servers_that_its_host_reaches(own, offered, expected) -> None:
    assert plan_dns(own, offered, resolvers=OURS, inside=["10.5.0.0/24"]) == expected
