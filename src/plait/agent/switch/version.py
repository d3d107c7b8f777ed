"""The versions of Open vSwitch that the agent supports."""

import re

OLDEST = (3, 1)
"""The first that can flush single connections (NXT_CT_FLUSH): without that, connections by a
translation or to a backend that is gone would live on."""


def why_not(software: str) -> str:
    """Return why a switch can't be used, by the version that it reports; "" for one that can.

    A switch without a version like "3.1.0" is accepted.
    """
    found = re.match(r"(\d+)\.(\d+)", software)
    if found is None or (int(found[1]), int(found[2])) >= OLDEST:
        return ""
    oldest = ".".join(map(str, OLDEST))
    return (
        f"Open vSwitch {software} is too old, so its flows are left unchanged: install {oldest} or newer, "
        "which Debian 12 and Ubuntu 24.04 have"
    )
