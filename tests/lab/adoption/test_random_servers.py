"""Seeded servers: nothing closed opens, all that worked works, and `--undo` restores the first state."""

import random
from itertools import count

import pytest
from tests.lab.adoption.server import Server
from tests.support.tiers import sized

pytestmark = pytest.mark.slow

_DEFAULTS = {
    "com.docker.network.bridge.host_binding_ipv4": "127.0.0.1",
    "com.docker.network.enable_ipv6": "true",
    "com.docker.network.driver.mtu": "1300",
}


def configuration(chance: random.Random, version: int) -> dict:
    settings = {}
    if chance.random() < 0.5:
        settings["default-address-pools"] = [{"base": "10.90.0.0/16", "size": chance.choice((24, 27))}]
    defaults = {name: value for name, value in _DEFAULTS.items() if chance.random() < 0.4}
    return settings | ({"default-network-opts": {"bridge": defaults}} if version >= 27 else {})


def populate(server: Server, chance: random.Random, folder) -> list[str]:
    """Start projects with own, shared and internal networks. Return the containers that are stopped."""
    server.network("proxy")
    ports = count(8000)
    for number, project in enumerate(chance.sample(("blog", "notes", "shop", "wiki"), chance.randint(2, 3))):
        networks = {"default": {}, "back": {"internal": True}, "proxy": {"external": True}}
        if has_subnet := chance.random() < 0.4:
            networks["default"] = {"ipam": {"config": [{"subnet": f"10.60.{number}.0/24"}]}}
        services = {}
        for at, name in enumerate(chance.sample(("app", "db", "cache", "job"), chance.randint(2, 3))):
            joined = {key: {} for key in chance.sample(sorted(networks), chance.randint(1, 2))}
            for key in (key for key in joined if chance.random() < 0.4):
                joined[key]["aliases"] = [chance.choice(("www", "api"))]
            if has_subnet and "default" in joined and chance.random() < 0.5:
                joined["default"]["ipv4_address"] = f"10.60.{number}.{100 + at}"
            addresses = chance.sample(("", "", "127.0.0.1:", "0.0.0.0:"), chance.randint(0, 2))
            services[name] = {"networks": joined, "ports": [f"{at}{next(ports)}:80" for at in addresses]}
        server.project(folder / project, services, networks)
    stopped = chance.sample(sorted(server.containers()), chance.randint(1, 2))
    server.docker("stop", *stopped)
    return stopped


@pytest.mark.parametrize("seed", range(sized(8)))
def test_a_random_server_behaves_as_on_its_bridges(h1: Server, seed, tmp_path):
    chance = random.Random(seed)
    h1.configure(configuration(chance, h1.version))
    stopped = populate(h1, chance, tmp_path)
    settings, bridges, traffic = h1.settings(), h1.bridges(), h1.bridges_traffic()
    print(h1.engine.configuration.read_text(), *(key for key in settings if " in " in key), sep="; ")

    h1.adopt(chance.choice(sorted(h1.drivers())))
    h1.assert_traffic(traffic)
    h1.adopt("--all")
    assert (set(h1.drivers().values()), h1.settings()) == ({"plait"}, settings)
    h1.assert_traffic(traffic)
    h1.docker("start", stopped[0])
    h1.docker("stop", stopped[0])
    settings[stopped[0]] = h1.settings()[stopped[0]]

    h1.adopt("--undo", "--all")
    assert (h1.settings(), h1.bridges()) == (settings, bridges)
    h1.assert_traffic(traffic)
    h1.docker("start", *stopped)
