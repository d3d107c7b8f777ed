"""Random NetworkPolicies for nine pods, and what network-config-analyzer says that they allow."""

import json
import random
import re
import shutil
import subprocess
from ipaddress import IPv4Address
from itertools import product
from pathlib import Path

from tests.lab.kubernetes import objects

from plait.lab.outside import FAR_V4

NAMES = ("a", "b", "c")
TRAFFIC = (("TCP", 80), ("TCP", 81), ("UDP", 80))
FAR = "far"
_BLOCKS = (
    {"cidr": "198.51.100.0/24"},
    {"cidr": "198.51.100.0/24", "except": ["198.51.100.8/30"]},
    {"cidr": "198.51.0.0/16", "except": ["198.51.100.11/32", "198.51.100.8/31"]},
    {"cidr": "192.0.2.0/24"},
)
"""None has a pod's address, because the judge takes a block for addresses outside of the cluster."""
_PORTS = ({"port": 80}, {"port": 81}, {"port": "main"}, {"port": 81, "endPort": 90}, {}, {"protocol": "UDP"})
_JUDGE = """
import sys
from nca.nca_cli import nca_main
for folder in sys.argv[1:]:
    output = ["-o", "txt_no_fw_rules", "--output_endpoints=pods", "-f", folder + ".txt"]
    nca_main(["--connectivity", "-r", folder, *output])
"""


class World:
    """Three namespaces with three pods each. The port `main` is 81 in the pods `c`, and 80 in the others."""

    def __init__(self, places):
        self.places = places
        self.pods = [
            objects.pod(
                f"{place}/{name}",
                f"h{index % 2 + 1}",
                labels={"pod": name} | ({"odd": "yes"} if index % 2 else {}),
                container={
                    "command": ["sleep", "86400"],
                    "ports": [
                        {"name": "main", "containerPort": 81 if name == "c" else 80, "protocol": "TCP"}
                    ],
                },
            )
            for index, (place, name) in enumerate(product(places, NAMES))
        ]

    def policies(self, seed):
        """Return one to four policies; every tenth seed has more for one namespace than a port has groups."""
        dice = random.Random(seed)
        if seed % 10 == 0:
            return [self._policy(dice, f"p{number}", self.places[0], {}) for number in range(18)]
        return [
            self._policy(dice, f"p{number}", dice.choice(self.places), _selector(dice, "pod", NAMES))
            for number in range(dice.randint(1, 4))
        ]

    def allowed(self, seeds, folder):
        """Return for each seed the (source, destination, protocol, port) that the judge allows."""
        # In one file, because the judge has to read a namespace before its pods.
        world = [objects.namespace(each, ns=each) for each in self.places] + self.pods
        for seed in seeds:
            (folder / str(seed)).mkdir()
            (folder / f"{seed}/all.yaml").write_text(
                "\n---\n".join(map(json.dumps, world + self.policies(seed)))
            )
        python = Path(shutil.which("nca")).with_name("python")
        subprocess.run(
            [python, "-c", _JUDGE, *(folder / str(each) for each in seeds)], check=True, capture_output=True
        )
        return {seed: set(_connections((folder / f"{seed}.txt").read_text())) for seed in seeds}

    def _policy(self, dice, name, place, selector):
        directions = dice.choice((["ingress"], ["egress"], ["ingress", "egress"]))
        rules = {each: [self._rule(dice, each) for _ in range(dice.randrange(3))] for each in directions}
        return objects.policy(f"{place}/{name}", {}, podSelector=selector, **rules)

    def _rule(self, dice, direction):
        def peer():
            namespaces = {"namespaceSelector": _selector(dice, "ns", self.places)}
            # The judge finds no pod by `Exists` in another namespace, so these two meet by labels alone.
            both = objects.pods_with(pod=dice.choice(NAMES)) | namespaces
            pods, block = {"podSelector": _selector(dice, "pod", NAMES)}, {"ipBlock": dice.choice(_BLOCKS)}
            return dice.choice((pods, namespaces, both, block))

        parts = {
            "from" if direction == "ingress" else "to": [peer() for _ in range(dice.choice((0, 1, 1, 2, 2)))],
            "ports": [{"protocol": "TCP"} | each for each in dice.sample(_PORTS, dice.randrange(3))],
        }
        return {key: value for key, value in parts.items() if value}


def _selector(dice, key, values):
    among = {"key": key, "operator": dice.choice(("In", "NotIn")), "values": dice.sample(values, 2)}
    present = {"key": "odd", "operator": dice.choice(("Exists", "DoesNotExist"))}
    labels = {"matchLabels": {key: dice.choice(values)}}
    return dice.choice(({}, labels, {"matchExpressions": [among]}, {"matchExpressions": [present]}))


def _connections(text):
    for source, destination, traffic in re.findall(r"^(\w+/\w)\S* => (\S+) : (.*)$", text, re.MULTILINE):
        if "/" not in destination:
            first, _, last = destination.partition("-")
            if not IPv4Address(first) <= IPv4Address(FAR_V4) <= IPv4Address(last or first):
                continue
            destination = FAR
        yield from (
            (source, destination, *each) for each in TRAFFIC if source != destination and _has(traffic, *each)
        )


def _has(traffic, protocol, port):
    """Whether a set of connections, as the judge prints it, has that port."""
    if traffic == "All connections":
        return True
    protocols, ports = re.fullmatch(r"\{protocols:([A-Z, ]+?)(?:,dst_ports:([\d,-]+))?\}", traffic).groups()
    ranges = re.findall(r"(\d+)(?:-(\d+))?", ports or "1-65535")
    return protocol in protocols.split(", ") and any(
        int(first) <= port <= int(last or first) for first, last in ranges
    )
