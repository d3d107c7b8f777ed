"""The work that an endpoint on another host costs view and compiler, in calls of Python functions."""

from cProfile import Profile

from plait.agent.engine import Engine
from plait.model.entities import Endpoint, LiveHost, Network
from plait.model.view.records import Change


def test_an_endpoint_elsewhere_costs_a_bounded_number_of_calls() -> None:
    engine = Engine("h1")
    engine.open_gate()
    network, host = Network(id="n", name="n", vni=5000), LiveHost(name="h2", vtep="172.16.0.2")
    engine.change([Change(Network, "n", network), Change(LiveHost, "h2", host)])
    flows = len(engine.compiler.flows)
    endpoints = [
        Endpoint(network="n", port=f"p{n}", mac=f"02:00:00:00:00:{n:02x}", host="h2", ips=(f"10.0.0.{n}",))
        for n in range(200)
    ]
    with Profile(builtins=False) as profile:
        engine.change([Change(Endpoint, each.port, each) for each in endpoints])
    assert len(engine.compiler.flows) == flows + 2 * len(endpoints)
    assert sum(each.callcount for each in profile.getstats()) / len(endpoints) < 145
