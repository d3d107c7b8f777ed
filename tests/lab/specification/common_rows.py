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
        "About Docker's predefined networks and docker_gwbridge.": "50 52-54 64 83 92 211",
        "About other built-in drivers than the bridge, or the list of built-in drivers.": "143-144 181-186",
        "Only for a driver that takes no MAC address; Plait takes one.": "75 140-142",
        "The network does not exist, so no driver is involved.": "61 78 97-99",
        "A config-only network has no driver, and the daemon refuses its containers.": "102-110",
        "The daemon parses ids and filters before it looks at a network's driver.": "79-81 84-87",
        "The daemon refuses a start without its default bridge, whatever the networks.": "168-169",
        "Explains statuses that other rows require.": "200-204",
        "A known fault of the daemon, which the specification does not require.": "207-210",
    },
)
