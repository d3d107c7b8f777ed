"""`plait trace` and `plait why` agree with a service's clients."""

import pytest
from tests.lab.routing.conftest import VERSIONS
from tests.lab.routing.test_trace_and_why import plait
from tests.lab.services.conftest import MakeService, Place, address

from plait.lab.answering import connect

pytestmark = pytest.mark.slow

both = pytest.mark.parametrize("version", VERSIONS)


@both
def test_a_service_is_followed_to_a_backend_and_back_and_the_switch_agrees(
    place: Place, service: MakeService, version: int
) -> None:
    made = service()
    asked = address(made, version)
    names = {end.name for end in place.backends}
    for host, client in (("h1", place.near), ("h3", place.far)):
        assert connect(client, asked) in names
        code, traced = plait(place.lab, host, "trace", client.name, asked, "--tcp", "80")
        assert (code, traced["answered"], traced["switch_agrees"]) == (0, True, True)
        assert traced["service"] == made.name
        code, answer = plait(
            place.lab, host, "why", client.name, made.name, "--port", "80", "--to-address", asked
        )
        assert (code, {each["port"] for each in answer["service"]["backends"] if each["passes"]}) == (
            0,
            names,
        )


def test_a_drained_backend_is_not_chosen_from(place: Place, service: MakeService) -> None:
    made = service()
    drained, *others = place.backends
    place.drain(made, drained)
    place.wait_dealt(made, *others)
    _, answer = plait(place.lab, "h1", "why", place.near.name, made.name, "--port", "80")
    assert {each["port"] for each in answer["service"]["backends"] if each["chosen"]} == {
        end.name for end in others
    }
    code, traced = plait(place.lab, "h1", "trace", place.near.name, made.name, "--tcp", "80")
    assert (code, traced["switch_agrees"]) == (0, True)
    assert f"sent to backend {drained.name!r}" not in traced["notes"][0]
