"""The rows of bridge-networking.md, and those among them that do not apply to a plugin on Linux."""

from tests.lab.specification.rows import File

FILE = File(
    "B",
    "bridge-networking.md",
    lines="33-36 42-44 51-56 62-65 96 108-111 136-145 154-168 180-181 187-200 211-224 233-242 248-253 "
    "259-268 278 287-290 296-302",
    not_applicable={
        "A requirement of the host, and no behaviour.": "33-36 42-44 51-56 62-65",
        "The names, hooks and content of the bridge driver's own rules.": "96 180-181",
        "The daemon removes its own rules of another release or backend.": "136-144",
        "The daemon restores its own chains after a reload of firewalld.": "111 157 161-162",
        "The daemon does not start, or only logs a line, whatever the networks.": "154-155 163 165-166 168",
        "The bridge driver needs the operator's forwarding; Plait switches it on itself.": "164",
        "The bridge driver lacks the program for its own rules, which Plait does not use.": "167",
        "The daemon's MTU is only that of its default bridge.": "194-200",
        "A setting of the Linux bridge device.": "223 242",
        "The bridge driver's own message on a kernel on which no container has a network.": "224",
        "A known fault of the daemon, which the specification does not require.": "296-302",
    },
    elsewhere={
        "host_uplink/test_firewalls.py::test_firewalld_lets_it_pass_after_its_start_and_its_reload": (
            "156 158"
        ),
        "host_uplink/test_matrix.py::test_plait_leaves_the_host_as_closed_as_docker_alone": "159-160",
        "docker/test_without_ipv6.py::test_a_host_without_ipv6_has_the_networks_of_ipv4": "287-290",
    },
)
