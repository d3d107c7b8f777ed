"""Hosts without an agent: their traffic, their names, and a takeover."""

import signal
from pathlib import Path

from tests.lab.assignment.clients import bare, udhcpc
from tests.lab.conftest import wait_known
from tests.lab.names.upstream import SHORT, Upstream
from tests.lab.pool.conftest import DRIVEN, GATEWAYS, at_rest, undisturbed

from plait.diagnose.status import overview
from plait.lab.lab import Lab
from plait.lab.waiting import wait_until


def test_endpoints_reach_each_other_with_and_without_agents(lab: Lab) -> None:
    ends = lab.endpoints().values()
    for one, two in ((one, two) for one in ends for two in ends if one.name != two.name):
        assert one.reaches(two.v4)
        assert one.reaches(two.v6)
    seen = lab.frontend.run(lambda intent: overview(intent.store))
    assert seen.is_well
    assert {each.state.controller for each in seen.hosts} == {"c1", "c2", None}


def test_a_controller_answers_names_by_both_families(lab: Lab) -> None:
    one, far = lab.find_endpoint("on-h1"), lab.find_endpoint("on-h3")
    for resolver in GATEWAYS:
        found = one.exec("dig", "+short", f"@{resolver}", "on-h3", "A", "on-h3", "AAAA")
        assert found.split() == [far.v4, far.v6]


def test_a_controller_forwards_other_names(lab: Lab) -> None:
    with Upstream(lab.settings.fabric, lab.settings.underlay_address(0)) as upstream:
        found = lab.find_endpoint("on-h1").exec("dig", "+short", f"@{GATEWAYS[0]}", SHORT)
    assert found.split() == ["192.0.2.1"]
    assert upstream.asked


def test_a_controller_answers_dhcp_and_names_itself_as_the_resolver(lab: Lab, tmp_path: Path) -> None:
    guest = lab.endpoint("guest", network="blue", host="h2")
    bare(guest)
    with udhcpc(guest, tmp_path) as client:
        lease = client.until("bound")
    assert (lease["ip"], lease["dns"]) == (guest.v4, GATEWAYS[0])
    guest.delete()
    wait_until(
        lambda: not any(guest.mac in "".join(each.switch.flows()) for each in lab.hosts.values()), "gone"
    )


def test_a_takeover_keeps_the_numbers_that_only_the_host_has(lab: Lab) -> None:
    """Policies are numbered as they come: a controller that numbered them anew would change flows."""
    ends = [lab.endpoint(f"filtered-{number}", network="blue", host="h1") for number in range(3)]
    groups = [lab.frontend.run(lambda intent, name=end.name: intent.groups.create(name)) for end in ends]
    for count, end in enumerate(ends, 1):
        id = sorted(group.id for group in groups)[-count]
        lab.frontend.run(lambda intent, end=end, id=id: intent.ports.set(end.name, groups=(id,)))
        wait_until(lambda id=id: f"policy/{id}" in memory(lab), "the host remembers the policy's number")
    at_rest(lab)
    with undisturbed(lab):
        lab.pool.kill(lab.pool.records().claims["h1"], signal.SIGTERM)
        lab.pool.wait_settled(*DRIVEN)
        at_rest(lab)
    assert lab.host("h1").ask("status")["sent"] == 0
    two = lab.find_endpoint("on-h2")
    late = lab.endpoint("late", network="blue", host="h1")
    wait_known(late, two)
    assert late.reaches(two.v4)


def memory(lab: Lab) -> str:
    return lab.host("h1").switch.vsctl("get", "open_vswitch", ".", "external_ids")
