"""`plait observe` shows the names of outside addresses, and refused queries."""

from contextlib import ExitStack

import pytest
from tests.lab.domains.conftest import World
from tests.lab.observe.conftest import Observer
from tests.support.internet import connect, resolve

from plait.features.observe.rows import flow_line
from plait.lab.outside import FAR_V4
from plait.lab.waiting import wait_until

pytestmark = pytest.mark.slow


def test_observe_names_the_addresses_of_any_port_and_refused_queries(world: World) -> None:
    group = world.group(flags="--egress deny --restrict-dns --log dropped")
    free, closed = world.free, world.member(group)
    earlier = resolve(free, "v4-1.before.example")
    with ExitStack() as stack:
        observer = Observer(world.lab, "", stack)
        for address in (earlier, resolve(free, "v6-1.during.example"), FAR_V4):
            connect(free, address).close()
        assert resolve(closed, "\\027[2J<b>.example") == "NXDOMAIN"
        wait_until(lambda: len(observer.rows("flow")) >= 4, "the observer has the flows")
        observer.stop()
    flows = {each["destination"]["domain"]: each for each in observer.rows("flow")}
    refused = "\\027\\0912j\\060b\\062.example"
    assert {name: (each["source"]["name"], each["verdict"]) for name, each in flows.items()} == {
        **dict.fromkeys(("v4-1.before.example", "v6-1.during.example", None), (free.name, "allow")),
        refused: (closed.name, "drop"),
    }
    assert "DNS name refused" in world.host.agent_log.read_text()
    assert observer.drops["name_refused"] == 1
    assert f"-> v4-1.before.example:443 ({earlier})" in flow_line(flows["v4-1.before.example"])
    assert f"DNS query for {refused}  group '{group}' restricts DNS" in flow_line(flows[refused])
