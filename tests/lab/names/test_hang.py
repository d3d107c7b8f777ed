"""A resolver that hangs. `failures/test_hangs.py` has the agent's other helpers."""

from tests.lab.conftest import lab_name
from tests.support.hangs import assert_replaced, stopped

from plait.lab.lab import Lab
from plait.lab.waiting import wait_until


def test_a_stopped_resolver_is_replaced() -> None:
    with Lab.up(lab_name(), hosts=1) as lab:
        lab.start_agents()
        lab.network("blue", "10.0.0.0/24")
        www = lab.endpoint("www", network="blue", host="h1")

        def resolves() -> bool:
            return www.v4 in www.exec("sh", "-c", "dig @10.0.0.1 +short +tries=1 +time=1 www || true")

        wait_until(resolves, "the name is known")
        (resolver,) = lab.journal.resolvers("h1")
        with stopped([resolver]):
            assert_replaced(lab, lab.host("h1"), {"the resolver": resolver}, resolves)
