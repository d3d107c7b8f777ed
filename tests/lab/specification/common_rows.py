"""The rows of network-common.md, and those among them that do not apply to a plugin on Linux."""

from tests.lab.specification.rows import File

FILE = File(
    "N",
    "network-common.md",
    lines="121 136-137",
    not_applicable={},
)
