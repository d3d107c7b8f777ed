"""Five hosts are cut in two for a minute while endpoints come, move and go; with each reach plane.

    python -m tests.soak.parting [--reach gossip ...] [--apart-s 60]

Prints after how long each side had forgotten the other's endpoints; how long after they were joined again all
knew those that had stayed where they were; and when nothing was stale or missing on any host: by the flows of
all switches against where the endpoints are, and by an audit.
"""

import argparse
import os
import sys
import time

from tests.lab.failures.parting import five_hosts, go_on, have_met, have_parted, join, misled, part
from tests.soak.threads import exit_code_of

from plait.lab.errors import LabError
from plait.lab.lab import Lab
from plait.lab.waiting import wait_until

PLANES = ("watch", "gossip", "evpn")


def main() -> int:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawTextHelpFormatter)
    parser.add_argument("--reach", action="append", help=f"repeatable; default: {', '.join(PLANES)}")
    parser.add_argument("--apart-s", type=float, default=60.0)
    options = parser.parse_args()
    has_failed = False
    for reach in options.reach or PLANES:
        with five_hosts(f"parted-{os.getpid()}", reach) as lab:
            try:
                forgot_s, met_s, healed_s = _part_and_join(lab, reach, options.apart_s)
            except LabError as error:
                print(f"{reach}: FAILED: {error}", *misled(lab), lab.differences(), sep="\n  ", flush=True)
                has_failed = True
            else:
                print(
                    f"{reach}: forgotten after {forgot_s:.1f} s, met again after {met_s:.1f} s, "
                    f"healed after {healed_s:.1f} s",
                    flush=True,
                )
    return int(has_failed)


def _part_and_join(lab: Lab, reach: str, apart_s: float) -> tuple[float, float, float]:
    """Seconds until they were forgotten; then, once joined, until they had met, and until all was right."""
    part(lab)
    parted_at = time.monotonic()
    wait_until(
        lambda: have_parted(lab, do_lonely_remember=reach != "gossip"), "the sides part", timeout_s=apart_s
    )
    forgot_s = time.monotonic() - parted_at
    go_on(lab)
    time.sleep(max(0.0, parted_at + apart_s - time.monotonic()))
    join(lab)
    joined_at = time.monotonic()
    wait_until(lambda: have_met(lab), "all know those that stayed", timeout_s=60)
    met_s = time.monotonic() - joined_at
    wait_until(lambda: not misled(lab) and not lab.differences(), "all know all endpoints", timeout_s=60)
    return forgot_s, met_s, time.monotonic() - joined_at


if __name__ == "__main__":
    sys.exit(exit_code_of(main))
