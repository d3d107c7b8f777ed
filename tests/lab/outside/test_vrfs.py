"""Security groups between VLANs that a router outside joins."""

from contextlib import ExitStack
from functools import partial

import pytest
from tests.lab.test_trace import plait
from tests.support.outside import outside_router

from plait.lab.endpoint import Endpoint
from plait.lab.host import PHYSICAL
from plait.lab.lab import Lab
from plait.lab.waiting import wait_until


@pytest.mark.slow
def test_members_reach_each_other_in_a_vrf_until_another_network_has_their_addresses(lab: Lab) -> None:
    run = lab.frontend.run
    with ExitStack() as stack:

        def network(vlan: int, prefix: str, vrf: str | None) -> str:
            place = {"subnets": [prefix], "physical": PHYSICAL, "vlan": vlan, "vrf": vrf}
            id = run(lambda intent: intent.networks.create(f"vlan-{vlan}", **place)).id  # type: ignore[arg-type]
            stack.callback(run, lambda intent: intent.networks.delete(id, cascade=True))
            return id

        def member(number: int, of: str) -> Endpoint:
            end = lab.endpoint(f"member-{number}", network=of, host=f"h{number}", groups=(group,))
            stack.callback(end.delete)
            end.exec("ip", "route", "replace", "default", "via", f"10.{number}.0.1")
            return end

        group = run(lambda intent: intent.groups.create("campus")).id
        stack.callback(run, lambda intent: intent.groups.delete(group))
        stack.enter_context(outside_router(lab.outside, "core", {201: ["10.1.0.1/24"], 202: ["10.2.0.1/24"]}))
        one, two = network(201, "10.1.0.0/24", "campus"), network(202, "10.2.0.0/24", None)
        a, b = member(1, one), member(2, two)
        for end, gateway in ((a, "10.1.0.1"), (b, "10.2.0.1")):
            wait_until(partial(end.reaches, gateway), "the router outside answers")
        assert not a.reaches(b.v4)
        run(lambda intent: intent.networks.set(two, vrf="campus"))
        for here, there in ((a, b), (b, a)):
            wait_until(partial(here.reaches, there.v4), "the members reach each other")
        code, traced = plait(lab, "h1", "trace", a.name, b.name)
        assert (code, traced["answered"], traced["switch_agrees"]) == (0, True, True)
        network(203, "10.1.0.0/24", "campus")
        wait_until(lambda: not a.reaches(b.v4), "an ambiguous address is no member's")
        assert b.reaches(a.v4)
