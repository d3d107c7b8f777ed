"""Three hosts lose all managers for an hour: traffic has to flow, and endpoints come and go by gossip.

    python -m tests.soak.outage [--minutes 60]

Twice a minute an endpoint goes and comes, and every ten minutes an agent is killed. Fails if a ping between
the other endpoints is lost, or if the hosts don't follow the store after its return. Pings that are
lost just as a link changes are counted apart: the userspace datapath drops these with a store, too
(docs/design/open-vswitch.md).
"""

import argparse
import math
import os
import statistics
import sys
import time

from tests.lab.failures.outage import come, go, managers_lost, restart_agent, three_hosts
from tests.soak.threads import exit_code_of

from plait.lab.lab import Lab
from plait.lab.pinger import Pinger
from plait.lab.waiting import wait_until

ROUND_S = 30.0
ROUNDS_PER_RESTART = 20
LINK_CHANGE_S = 2.0


def main() -> int:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawTextHelpFormatter)
    parser.add_argument("--minutes", type=float, default=60.0)
    minutes = parser.parse_args().minutes
    with three_hosts(f"outage-{os.getpid()}") as lab:
        staying = [lab.find_endpoint(f"stays-{host}") for host in lab.hosts]
        began = time.monotonic()
        pingers = {
            end.name: Pinger(
                end.namespace, [to.v4 for to in staying if to is not end], interval_s=0.5
            ).start()
            for end in staying
        }
        with managers_lost(lab):
            changes = _roam(lab, minutes)
        reports = {name: pinger.stop(wait_s=5) for name, pinger in pingers.items()}
        new = lab.endpoint("new", network="blue", host="h3")
        wait_until(lambda: all(end.reaches(new.v4) for end in staying), "all reach a new port")
        wait_until(lambda: not lab.differences(), "all agents agree with their switches")
    for name, report in reports.items():
        print(f"{name}: {report}")
    lost = (at for report in reports.values() for at in report.lost_at_s)
    at_rest = sorted(
        round(at) for at in lost if all(abs(began + at - each) > LINK_CHANGE_S for each in changes)
    )
    print(f"{len(at_rest)} lost while no link changed", *(f"at {at} s" for at in at_rest[:20]), sep=", ")
    return int(bool(at_rest))


def _roam(lab: Lab, minutes: float) -> list[float]:
    """Have endpoints go and come; return when links changed, in monotonic seconds."""
    began, hosts = time.monotonic(), list(lab.hosts)
    changes, gone_s, reached_s = [], [], []
    for number in range(max(1, math.ceil(minutes * 60 / ROUND_S))):
        host = hosts[number % len(hosts)]
        for change, times in ((go, gone_s), (come, reached_s)):
            changes.append(time.monotonic())
            change(lab, host)
            times.append(time.monotonic() - changes[-1])
        print(f"{host}: forgotten after {gone_s[-1]:.1f} s, reached after {reached_s[-1]:.1f} s", flush=True)
        if number % ROUNDS_PER_RESTART == 1:
            time.sleep(LINK_CHANGE_S)
            # The agent of h2 runs for the whole time.
            restart_agent(lab, ("h1", "h3")[number // ROUNDS_PER_RESTART % 2])
        time.sleep(max(0.0, began + (number + 1) * ROUND_S - time.monotonic()))
    for what, times in (("forgotten", gone_s), ("reached", reached_s)):
        print(f"{what} {len(times)} times: median {statistics.median(times):.1f} s, worst {max(times):.1f} s")
    return changes


if __name__ == "__main__":
    sys.exit(exit_code_of(main))
