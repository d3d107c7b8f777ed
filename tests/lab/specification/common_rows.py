"""The rows of network-common.md, and those among them that do not apply to a plugin on Linux."""

from tests.lab.specification.rows import File

FILE = File(
    "N",
    "network-common.md",
    lines="33-36 42 48-110 120-144 150-154 162-169 181-187 193-194 200-211",
    not_applicable={
        "A requirement of the host, and no behaviour.": "33-36 42",
        "Only in a swarm.": "51 93",
        "Only on Windows.": "187 205-206",
        "A known fault of the daemon with its bridge docker_gwbridge.": "92 211",
        "About other built-in drivers than the bridge, or the list of built-in drivers.": "143-144 181-186",
        "Only for a driver that takes no MAC address; Plait takes one.": "75 140-142",
        "A known fault of the daemon, which Docker 29.10.2 no longer has.": "109",
        "Explains statuses that other rows require.": "200-204",
        "A known fault of the daemon, which the specification does not require.": "207-210",
    },
)
