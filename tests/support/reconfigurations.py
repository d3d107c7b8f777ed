"""The number of times that ovs-vswitchd has reconfigured all its ports."""

import time
from typing import Any


def reconfigurations(switch: Any) -> int:
    """Return the count once it has lasted for over a second: the switch adds to it only that often."""
    counts = list(range(-4, 0))
    while len(set(counts[-4:])) > 1:
        time.sleep(0.5)
        counts.append(int(switch.appctl("coverage/read-counter", "bridge_reconfigure")))
    return counts[-1]
