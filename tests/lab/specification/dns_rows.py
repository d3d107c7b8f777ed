"""The rows of container-dns.md, and those among them that do not apply to a plugin on Linux."""

from tests.lab.specification.rows import File

FILE = File(
    "D",
    "container-dns.md",
    lines="69-85 103-138 144-161 175-177",
    not_applicable={
        "It describes the inspection of Docker's default bridge, in which no plugin has a part.": "111-112",
        "It needs a swarm, whose judge is Docker's overlay: see tests/lab/swarm.": "120",
        "It describes how dockerd fails on a host that lacks a program which Docker requires.": "176-177",
    },
)
