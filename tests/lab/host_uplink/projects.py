"""Compose projects for the judge, in the form that `docker compose config --format json` prints."""

import random

from tests.lab.host_uplink.judge import EVERY

from plait.lab.outside import FAR_V4


def port(published: int, target: int = 80, protocol: str = "tcp", **more: str) -> dict:
    return {"published": str(published), "target": target, "protocol": protocol, **more}


def service(networks: dict, *ports: dict, **more: object) -> dict:
    targets = {EVERY, *(each["target"] for each in ports if each["protocol"] == "tcp")}
    servers = "".join(f"httpd -p {each} -h /; " for each in sorted(targets))
    return {
        "image": "lab",
        "pull_policy": "never",
        "stop_signal": "SIGKILL",
        "command": ["sh", "-c", f"{servers}exec sleep 3000"],
        "networks": networks,
        "ports": list(ports),
        **more,
    }


SHOP = {
    "name": "shop",
    "services": {
        "proxy": service({"front": None}, port(80), port(50000, 443), port(51820, 51820, "udp")),
        "app": service(
            {"front": {"aliases": ["backend"]}, "data": None},
            port(9000, host_ip="127.0.0.1"),
            port(9000, host_ip="::1"),
            healthcheck={
                "test": ["CMD", "wget", "-qO-", f"http://db:{EVERY}/"],
                "interval": "1s",
                "retries": 60,
            },
        ),
        "db": service({"data": {"ipv4_address": "10.77.1.200"}}, container_name="postgres"),
        "metrics": service({"admin": None}, port(9100)),
        "backup": service({"data": None}, dns=["10.77.1.200"]),
    },
    "networks": {
        "front": {"driver_opts": {"com.docker.network.bridge.name": "br-shop"}},
        "data": {"internal": True, "ipam": {"config": [{"subnet": "10.77.1.0/24"}]}},
        "admin": {"driver_opts": {"com.docker.network.bridge.host_binding_ipv4": "127.0.0.1"}},
    },
}
"""A proxy before an application, whose database is in an internal network."""


def at_random(seed: int) -> dict:
    """Return a project of a few services in a few networks, with aliases and ports of all kinds."""
    chance = random.Random(seed)
    networks = {f"net{each}": {"internal": chance.random() < 0.3} for each in range(chance.randint(1, 3))}
    numbers = iter(chance.sample([*range(1, 20), *range(8000, 8020), *range(50000, 50020), 65535], 20))
    services = {}
    for number in range(chance.randint(2, 4)):
        own = chance.sample(sorted(networks), chance.randint(1, min(2, len(networks))))
        joined = {each: {"aliases": [f"s{number}.{each}"]} if chance.random() < 0.5 else None for each in own}
        ports = [
            port(next(numbers), 80 + each, chance.choice(("tcp", "tcp", "udp")), **chance.choice(_PLACES))
            for each in range(chance.randint(0, 3))
        ]
        services[f"s{number}"] = service(joined, *ports)
    return {"name": f"random{seed}", "services": services, "networks": networks}


def half_moved(seed: int) -> tuple[dict, list[str]]:
    """Return a random project in which some networks stay bridges, and rules for DOCKER-USER."""
    chance, project = random.Random(f"mixed {seed}"), at_random(seed)
    project["networks"][(bridge := chance.choice(("first", "proxy")))] = {
        "driver": "bridge",
        "internal": chance.random() < 0.2,
    }
    for each in chance.sample(list(project["services"].values()), len(project["services"]) // 2):
        each["networks"][bridge] = None
    matches = ["-d 10.0.0.0/8", f"-s {FAR_V4}"]
    for number, network in enumerate(project["networks"].values()):
        network["ipam"] = {"config": [{"subnet": f"10.78.{number}.0/24"}]}
        matches += (f"-{end} 10.78.{number}.0/24" for end in "sd")
    for each in (port for service in project["services"].values() for port in service["ports"]):
        matches += (f"-p {each['protocol']} --dport {each[key]}" for key in ("target", "published"))
        matches.append(f"-p {each['protocol']} -m conntrack --ctorigdstport {each['published']}")
    verdicts = "DROP", "DROP", "REJECT", "RETURN"
    rules = [
        f"{each} -m conntrack --ctstate NEW -j {chance.choice(verdicts)}"
        for each in chance.sample(matches, 4)
    ]
    return project, rules


_PLACES = ({}, {}, {"host_ip": "127.0.0.1"}, {"host_ip": "0.0.0.0"}, {"host_ip": "::1"})
