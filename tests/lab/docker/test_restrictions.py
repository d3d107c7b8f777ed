"""Histories as in tests/histories/test_restrictions.py, with Docker and packets.

Each container pings the others as soon as it starts, and all ping each other after each event.
"""

import random
import time
from concurrent.futures import ThreadPoolExecutor
from itertools import permutations

import pytest
from tests.lab.docker.conftest import Engines, MakeNetwork
from tests.lab.docker.containers import address, logs, problems, says, start
from tests.lab.docker.outage import Outage, needs_store
from tests.support.restrictions import GROUPS, HOSTS, SERVICES, Box, Entry, Name, Record, some_entry
from tests.support.tiers import sized

from plait.frontends.attachments import CONFIRMED_WITHIN_S
from plait.lab.host import plait_command
from plait.lab.lab import Lab
from plait.lab.waiting import wait_until

_AT_START = (
    f"echo begin; for name in {' '.join(SERVICES)}; do "
    "ping -c1 -W1 $name >/dev/null 2>&1 && echo $name & done; wait; "
    "sleep 900 & echo $! >/server.pid; echo end; wait $!"
)
_EVENTS = ("crash", "recreate", "rename", "move", "daemons")


class History:
    def __init__(self, lab: Lab, engines: Engines, network: str) -> None:
        self.lab, self.engines, self.network = lab, engines, network
        self.record, self.outage, self.boxes = Record(), Outage(lab), list[Box]()

    def plait(self, line: str) -> str:
        self.outage.end()
        return self.lab.host("h3").run("sh", "-c", f"{plait_command()} {line}")

    def restrict(self, entry: Entry) -> None:
        self.plait(entry.command)
        self.record.add(entry)
        self.record.reach_all_hosts()
        wait_until(lambda: not self.faults(), f"'{entry.command}' is in force", timeout_s=60)

    def run(self, name: str, host: str, service: str) -> Box:
        project, _, short = service.partition("/")
        labels = {"project": project, "service": short, "oneoff": "False", "container-number": "1"}
        options = [f"--label=com.docker.compose.{key}={value}" for key, value in labels.items() if service]
        command = ("sh", "-c", _AT_START)
        start(self.engines[host], self.network, name, "--restart=always", *options, command=command)
        self.boxes.append(box := Box(name, host, service))
        return box

    def happen(self, event: str, box: Box) -> None:
        engine, host, started = self.engines[box.host], self.lab.host(box.host), [box]
        runs = logs(engine, box.name).split().count("end")
        match event:
            case "crash":
                says(engine, "exec", box.name, "sh", "-c", "kill $(cat /server.pid)")
            case "recreate" | "move":
                engine.docker("rm", "--force", box.name)
                self.boxes.remove(box)
                target = next(name for name in HOSTS if (name == box.host) == (event == "recreate"))
                started, runs = [box := self.run(box.name, target, box.service)], 0
            case "rename":
                engine.docker("rename", box.name, f"{box.name}-renamed")
                self.record.rename(box, f"{box.name}-renamed")
                engine.docker("restart", box.name)
            case "daemons":
                started = [other for other in self.boxes if other.host == box.host]
                engine.kill_dockerd()
                host.kill_agent()
                host.start_agent(docker=True)
                engine.start_dockerd()
        wait_until(lambda: self.output(box).count("end") > runs, f"{box} has started", timeout_s=90)
        for sender in started:
            reached = " ".join(self.output(sender)).rpartition("begin")[2].split()
            for receiver in (other for other in self.boxes if other.name in reached and other is not sender):
                assert self.record.allows(sender, receiver, self.network), f"{event}: {sender} at its start"
        assert not any(is_open for *_, is_open in self.faults()), event

    def output(self, box: Box) -> list[str]:
        return logs(self.engines[box.host], box.name).split()

    def faults(self) -> list[tuple[Box, Box, bool]]:
        """Return the senders and receivers whose pings differ from the record, and whether these pass."""
        ips = {box: address(self.engines[box.host], box.name, self.network) for box in self.boxes}

        def passes(pair: tuple[Box, Box]) -> bool:
            sender, receiver = pair
            return bool(
                says(self.engines[sender.host], "exec", sender.name, "ping", "-c1", "-W1", ips[receiver])
            )

        pairs = list(permutations(self.boxes, 2))
        with ThreadPoolExecutor(len(pairs)) as pool:
            results = zip(pairs, pool.map(passes, pairs), strict=True)
        return [
            (*pair, is_open)
            for pair, is_open in results
            if is_open != self.record.allows(*pair, self.network)
        ]


@needs_store("It has outages of its own.")
@pytest.mark.parametrize("seed", range(sized(4, quick=1)))
def test_packets_stay_within_the_record_of_the_operator_s_commands(
    lab: Lab, engines: Engines, network: MakeNetwork, seed: int
) -> None:
    chance, history = random.Random(seed), History(lab, engines, network(hosts=HOSTS))
    for line in GROUPS:
        history.plait(line)
    try:
        for (name, service), host in zip(SERVICES.items(), (*HOSTS, chance.choice(HOSTS)), strict=True):
            history.run(name, host, service)
        first = Entry("db", (Name("pg"),)), Entry("cut", (Name("app"), Name("shop/db")))
        for entry in (*first, some_entry(chance, history.boxes, [history.network])):
            history.restrict(entry)
        for event in chance.sample(_EVENTS, len(_EVENTS)):
            (history.outage.begin if chance.random() < 0.5 else history.outage.end)()
            history.happen(
                event, chance.choice([box for box in history.boxes if event != "rename" or not box.service])
            )
        history.outage.end()
        wait_until(lambda: not history.faults(), "all allowed senders pass", timeout_s=60)
    finally:
        for box in history.boxes:
            engines[box.host].docker("rm", "--force", box.name)
        for entry in sorted(history.record.entries, key=lambda entry: [name[1:] for name in entry.names]):
            history.plait(f"{entry.undo} || true")  # A wider one may have ended it.
        history.plait("group delete db clients")


def test_a_disabled_container_restarts_at_once_and_stays_closed(
    lab: Lab, engines: Engines, network: MakeNetwork
) -> None:
    name, engine = network(hosts=("h1",)), engines["h1"]

    def set_port(option: str) -> None:
        lab.host("h1").run("sh", "-c", f"{plait_command()} port set closed {option}")

    def passes(sender: str, receiver: str) -> bool:
        return bool(says(engine, "exec", sender, "ping", "-c1", "-W1", address(engine, receiver, name)))

    try:
        peer = start(engine, name, "peer")
        pings = f"ping -c1 -W1 {peer} >/dev/null 2>&1 && echo open || echo closed; sleep 600"
        start(engine, name, "closed", command=("sh", "-c", pings))
        wait_until(lambda: logs(engine, "closed").split() == ["open"], "it has reached its peer")
        set_port("--disabled")
        began = time.monotonic()
        engine.docker("restart", "closed")
        assert time.monotonic() - began < CONFIRMED_WITHIN_S
        wait_until(lambda: len(logs(engine, "closed").split()) == 2, "it has pinged again")
        assert logs(engine, "closed").split() == ["open", "closed"]
        assert (passes("peer", "closed"), passes("closed", "peer")) == (False, False)
        assert problems(lab, "h1") == "ok"
        set_port("--enabled")
        wait_until(lambda: passes("peer", "closed"), "it is open again")
    finally:
        says(engine, "rm", "--force", "peer", "closed")
