"""How long a labelled container takes to answer by HTTPS.

    bench/run https [--runs 7]

Each run has a new name, in a network that the proxy is not in yet. The container and the client's proxy are
on different hosts, and the CA, Pebble, sends its challenges to the other one.
"""

import argparse
import os
import time

from tests.lab.https.stage import Stage
from tests.support.daemons.pebble import Pebble

from frame.record import Record
from plait.lab.lab import Lab
from plait.lab.outside import FAR_V4


def first_answer_s(stage: Stage) -> float:
    name, network = stage.name(stage.h2), stage.network()
    began = time.monotonic()
    stage.run(network, name, f"plait.http={name}")
    stage.browser.soon(name, stage.h1)
    took_s = time.monotonic() - began
    stage.wait_until_well()
    return took_s


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawTextHelpFormatter)
    parser.add_argument("--runs", type=int, default=7)
    runs, record = parser.parse_args().runs, Record("https")
    with Lab.up(f"b{os.getpid()}", hosts=2, provider=True) as lab, Pebble(lab).running() as ca:
        lab.start_agents(docker=True, dns_upstreams=FAR_V4)
        lab.enable_host_uplink()
        stage = Stage(lab, ca)
        values = [first_answer_s(stage) for _ in range(runs)]
        record.add("from docker run to an answer over verified TLS", values, unit="s")


if __name__ == "__main__":
    main()
