"""The names of endpoints, and the one that comes first."""

import pytest

from plait.model.entities import Port
from plait.model.networks.dns_names import names_of_port


@pytest.mark.parametrize(
    ("name", "hostname", "aliases", "names"),
    [
        ("web", None, ("app", "Zoo"), ("web", "app", "zoo")),
        ("Web", "box-7", ("web",), ("web", "box-7")),
        # A container, as soon as its name is known; and one whose name another port has.
        ("web", "docker-4f3a00112233", ("web", "www"), ("web", "www", "docker-4f3a00112233")),
        ("docker-4f3a00112233", "docker-4f3a00112233", ("web",), ("web", "docker-4f3a00112233")),
        ("p1", None, (), ()),
    ],
)
def test_a_port_s_own_name_comes_first(
    name: str, hostname: str | None, aliases: tuple[str, ...], names: tuple[str, ...]
) -> None:
    port = Port(id="p1", name=name, network="n", mac="02:00:00:00:00:01", hostname=hostname, aliases=aliases)
    assert names_of_port(port) == names


@pytest.mark.parametrize("name", ["docker-4f3a00112233", "web-0a1b2c3d", "p1"])
@pytest.mark.parametrize(
    ("workload", "container"), [("web", "web"), ("shop/api", "shop-api-1"), ("api", f"api.1.{'x' * 25}")]
)
def test_a_container_s_name_comes_first_if_another_port_has_it(
    name: str, workload: str, container: str
) -> None:
    aliases = container, "alias", "0123456789ab"
    port = Port(id="p1", name=name, network="n", mac="02:00:00:00:00:01", workload=workload, aliases=aliases)
    assert names_of_port(port)[0] == container
