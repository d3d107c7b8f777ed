"""The rows of container-dns.md, and those among them that do not apply to a plugin on Linux."""

from tests.lab.specification.rows import File

FILE = File(
    "D",
    "container-dns.md",
    lines="39 45-46 53-55 61 69-85 103-138 144-161 175-177 183-191",
    not_applicable={
        "A requirement of the host, and no behaviour.": "39 45-46 53-55 61",
        "It describes the inspection of Docker's default bridge, in which no plugin has a part.": "111-112",
        "It describes how dockerd fails on a host that lacks a program which Docker requires.": "176-177",
        "A known fault of the daemon, which the specification does not require.": "183-189",
        "Only on Windows.": "190-191",
    },
    elsewhere={"swarm/test_overlay.py::test_a_renamed_container_of_a_node_has_its_new_name": "120"},
)
