"""The traces of a run of 0.5.0, whose running containers and published ports are exempt from new defaults.

`frontends/engines/spared.py` and `agent/host_uplink/hidden_targets.py` keep the exemptions.
"""

from pathlib import Path

MARK = "refuses_image_labels"
"""A field of the state cache's record of its store. Version 0.5.0 drops it, but keeps unknown records."""


def is_first_start(known_store: bytes) -> bool:
    """Whether 0.5.0 has saved that record, so that any spared ports are those of a previous upgrade."""
    return MARK.encode() not in known_store


def has_held_ports(state_dir: Path) -> bool:
    """Whether 0.5.0 has served published ports, if the folder has no note of exempt ones."""
    return (state_dir / "host-ports.pid").exists()
