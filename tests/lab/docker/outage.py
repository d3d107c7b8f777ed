"""Runs a test of Docker a second time, with all its containers started and stopped while etcd is dead.

etcd returns only when the test creates a network, or itself uses the store. The hosts then catch up first.
"""

import threading
from contextlib import contextmanager, suppress
from unittest.mock import Mock

import pytest

from plait.agent.api.calls import CallFailed
from plait.agent.replica import scope
from plait.agent.replica.records import ReplicaRecords
from plait.agent.state_cache_journal import replay
from plait.lab.engine import Engine
from plait.lab.frontend import Frontend
from plait.lab.host import LabHost, plait_command
from plait.lab.lab import Lab
from plait.lab.storage import wait_served
from plait.lab.waiting import wait_until

STORES = ["store", pytest.param("outage", marks=pytest.mark.slow)]
"""The parameters of the fixture `store`."""
_CHANGES = {"run", "start", "restart", "stop", "kill", "rm", "pause", "unpause", "up", "down"}


def needs_store(reason):
    """Mark a test that has no second run. `reason`: the thing in it that only the store can do."""
    return pytest.mark.parametrize("store", ["store"], indirect=True)


class Outage:
    def __init__(self, lab):
        self.lab, self.is_on = lab, False
        self._lock = threading.Lock()
        self._run = lab.frontend.run  # Bound now, because the patched method ends the outage.

    def begin(self):
        with self._lock:
            if not self.is_on:
                self._wait_for_hosts()
                hosts = [host for host in self.lab.hosts.values() if host.agent]
                wait_until(lambda: all(map(self._has_read_all, hosts)), "the replicas are current")
                self.lab.storage.stop()
                self.is_on = True

    def end(self):
        with self._lock:
            if self.is_on:
                self.lab.storage.start()
                wait_served(self.lab.settings.store_url)
                self.is_on = False
                self._wait_for_hosts()

    def _has_read_all(self, host):
        """Whether the replica on a host's disk equals the store, which it follows with a delay."""
        saved, _ = replay((host.directory / "state/replica").read_bytes())
        records = ReplicaRecords(host.name, Mock(load=lambda: saved))
        kept = records.notes("roots", tuple[str, ...]).values()  # Such as the placements of applications.
        prefixes = sorted(records.reachable(scope.of_host(host.name).union(*kept)))
        snapshots = self._run(lambda intent: intent.store.snapshots(prefixes))
        return all(
            records.stored.get(prefix) == {key: item.value for key, item in snapshot.items.items()}
            for prefix, snapshot in zip(prefixes, snapshots, strict=True)
        )

    def _wait_for_hosts(self):
        def have_caught_up():
            states = (host.ask("status") for host in self.lab.hosts.values() if host.agent)
            with suppress(CallFailed):  # An agent is starting.
                return all(
                    state["components"].get("store") == "ok" and not state["unstored"] for state in states
                )

        wait_until(have_caught_up, "the store has all containers", timeout_s=60)


@contextmanager
def store_as(mode, lab):
    """Apply one of `STORES` during the block."""
    if mode == "store":
        yield
        return
    outage = Outage(lab)
    docker, compose, on_host = Engine.docker, Engine.compose, LabHost.run

    def run_docker(engine, *words, **options):
        if words[:2] == ("network", "create"):
            outage.end()
        elif words[0] in _CHANGES or words[:2] in (("network", "connect"), ("network", "disconnect")):
            outage.begin()
        return docker(engine, *words, **options)

    def run_compose(engine, *words, **options):
        if "up" in words:
            outage.end()
            creating = ("--no-start" if word in ("--detach", "--wait") else word for word in words)
            compose(engine, *creating, **options)
        if _CHANGES.intersection(words):
            outage.begin()
        return compose(engine, *words, **options)

    def run_on_host(host, *words):
        if plait_command() in " ".join(words):
            outage.end()
        return on_host(host, *words)

    def with_store(method):
        def run(*arguments, **options):
            outage.end()
            return method(*arguments, **options)

        return run

    try:
        with pytest.MonkeyPatch.context() as patch:
            patch.setattr(Engine, "docker", run_docker)
            patch.setattr(Engine, "compose", run_compose)
            patch.setattr(LabHost, "run", run_on_host)
            patch.setattr(Frontend, "run", with_store(Frontend.run))
            patch.setattr(Lab, "wait_ready", with_store(Lab.wait_ready))
            yield
    finally:
        outage.end()
