"""The kinds of faults. Each is a block: the fault lasts while it runs, and is repaired at its end."""

import json
import resource
import signal
import time
from collections.abc import Callable, Iterator
from contextlib import AbstractContextManager, contextmanager, nullcontext
from functools import partial
from typing import NamedTuple

from tests.soak.bad_line import bad_line
from tests.soak.stage import Stage

from plait.lab import netns
from plait.lab.host import BRIDGE, LabHost
from plait.lab.processes import Process
from plait.lab.switch import run

SHORT_S, LONG_S = (1.0, 3.0), (12.0, 16.0)
"""Within a host's lease, with the time for an agent to start; and beyond it."""
DAY_S = 86_400


class Fault(NamedTuple):
    """`hits`: "host", "store", "docker" or "gobgp". `is_heard`: its host's endpoints may fall silent."""

    happen: Callable[[Stage, LabHost], AbstractContextManager[object]]
    hits: str = "host"
    is_heard: bool = False
    lasts_s: tuple[float, float] = SHORT_S


# -- to any process


@contextmanager
def _paused(process: Process | None) -> Iterator[None]:
    assert process is not None
    process.id.signal(signal.SIGSTOP)
    yield
    process.id.signal(signal.SIGCONT)


@contextmanager
def _without_room(*processes: Process | None) -> Iterator[None]:
    """Every write of theirs to a file fails, as on a full disk (getrlimit(2))."""

    def limit(size_bytes: int) -> None:
        for each in processes:
            if each is not None and each.alive:
                resource.prlimit(each.id.pid, resource.RLIMIT_FSIZE, (size_bytes, resource.RLIM_INFINITY))

    limit(0)
    yield
    limit(resource.RLIM_INFINITY)


# -- agents


@contextmanager
def _agent_ended(number: signal.Signals, stage: Stage, host: LabHost) -> Iterator[None]:
    host.kill_agent(number)
    yield
    stage.start_agent(host)


@contextmanager
def _clock_jumps(ahead_s: int, stage: Stage, host: LabHost) -> Iterator[None]:
    stage.set_clock(host, ahead_s)
    yield
    stage.set_clock(host, 0)


# -- switches


@contextmanager
def _switch_restarted(stage: Stage, host: LabHost) -> Iterator[None]:
    host.restart_vswitchd()
    yield


@contextmanager
def _database_killed(stage: Stage, host: LabHost) -> Iterator[None]:
    host.switch.kill_ovsdb()
    yield
    host.switch.start_ovsdb()


@contextmanager
def _both_killed(stage: Stage, host: LabHost) -> Iterator[None]:
    with _database_killed(stage, host):
        host.switch.kill_vswitchd()
        yield
    host.start_vswitchd()


@contextmanager
def _by_hand(command: str, stage: Stage, host: LabHost) -> Iterator[None]:
    """An operator runs a tool of Open vSwitch; the agent has to repair the result."""
    run(command.split(), env=host.switch.env)
    yield


@contextmanager
def _port_deleted(stage: Stage, host: LabHost) -> Iterator[None]:
    ports = host.switch.vsctl("list-ports", BRIDGE).split()
    host.switch.vsctl("--if-exists", "del-port", BRIDGE, stage.choose.choice(ports))
    yield


def _daemon(name: str, host: LabHost) -> Process | None:
    return host.journal.process(f"{host.name}/{name}")


# -- the store


@contextmanager
def _leader_killed(stage: Stage, host: LabHost) -> Iterator[None]:
    leader = stage.leader().process
    assert leader is not None
    leader.kill()
    yield
    stage.lab.storage.start()


@contextmanager
def _leader_without_room(stage: Stage, host: LabHost) -> Iterator[None]:
    with _without_room(stage.leader().process):
        yield
    stage.lab.storage.start()


@contextmanager
def _store_ended(number: signal.Signals, stage: Stage, host: LabHost) -> Iterator[None]:
    stage.lab.storage.stop(number)
    yield
    stage.lab.storage.start()


@contextmanager
def _store_compacted(stage: Stage, host: LabHost) -> Iterator[None]:
    leader = stage.leader()
    revision = json.loads(stage.etcdctl(leader, "put", "soak", "compacted"))["header"]["revision"]
    stage.etcdctl(leader, "compact", str(revision))
    yield


# -- links


@contextmanager
def _cut_off(stage: Stage, host: LabHost) -> Iterator[None]:
    netns.ip_batch([f"link set {host.name} down"], namespace=stage.lab.settings.fabric)
    yield
    netns.ip_batch([f"link set {host.name} up"], namespace=stage.lab.settings.fabric)


@contextmanager
def _flapping(stage: Stage, host: LabHost) -> Iterator[None]:
    for _ in range(5):
        with _cut_off(stage, host):
            time.sleep(0.1)
        time.sleep(0.1)
    yield


@contextmanager
def _cut_off_from_store(stage: Stage, host: LabHost) -> Iterator[None]:
    route = f"blackhole {host.address}"
    netns.ip_batch([f"route add {route}"], namespace=stage.lab.settings.fabric)
    yield
    netns.ip_batch([f"route del {route}"], namespace=stage.lab.settings.fabric)


# -- others


@contextmanager
def _gobgp_killed(stage: Stage, host: LabHost) -> Iterator[None]:
    stage.speakers[host.name].kill()
    yield
    stage.speakers[host.name].start()


@contextmanager
def _docker_killed(stage: Stage, host: LabHost) -> Iterator[None]:
    stage.engine.kill_dockerd()
    yield
    stage.engine.start_dockerd()


@contextmanager
def _docker_paused(stage: Stage, host: LabHost) -> Iterator[None]:
    stage.engine.signal_dockerd(signal.SIGSTOP)
    yield
    stage.engine.signal_dockerd(signal.SIGCONT)


_OFCTL = "ovs-ofctl -O OpenFlow14"
FAULTS = {
    "nothing": Fault(lambda stage, host: nullcontext()),
    "agent killed": Fault(partial(_agent_ended, signal.SIGKILL)),
    "agent stopped": Fault(partial(_agent_ended, signal.SIGTERM), lasts_s=LONG_S),
    "agent paused": Fault(lambda _, host: _paused(host.agent)),
    "agent paused beyond its lease": Fault(lambda _, host: _paused(host.agent), lasts_s=LONG_S),
    "agent killed beyond its lease": Fault(partial(_agent_ended, signal.SIGKILL), lasts_s=LONG_S),
    "agent's disk full": Fault(lambda _, host: _without_room(host.agent)),
    "clock a day ahead": Fault(partial(_clock_jumps, DAY_S), lasts_s=(3.0, 5.0)),
    "clock a day behind": Fault(partial(_clock_jumps, -DAY_S), lasts_s=(3.0, 5.0)),
    "switch restarted": Fault(_switch_restarted, is_heard=True),
    "switch paused": Fault(lambda _, host: _paused(_daemon("ovs-vswitchd", host)), is_heard=True),
    "switch's database killed": Fault(_database_killed, is_heard=True),
    "switch's database paused": Fault(lambda _, host: _paused(_daemon("ovsdb-server", host))),
    "switch and its database killed": Fault(_both_killed, is_heard=True),
    "flows deleted": Fault(partial(_by_hand, f"{_OFCTL} del-flows {BRIDGE}"), is_heard=True),
    "groups deleted": Fault(partial(_by_hand, f"{_OFCTL} del-groups {BRIDGE}"), is_heard=True),
    "flow added": Fault(partial(_by_hand, f"{_OFCTL} add-flow {BRIDGE} table=5,priority=7,ip,actions=drop")),
    "port deleted": Fault(_port_deleted, is_heard=True),
    "bridge deleted": Fault(partial(_by_hand, f"ovs-vsctl del-br {BRIDGE}"), is_heard=True),
    "etcd's leader killed": Fault(_leader_killed, "store"),
    "etcd's leader paused": Fault(lambda stage, _: _paused(stage.leader().process), "store", lasts_s=LONG_S),
    "etcd's leader's disk full": Fault(_leader_without_room, "store"),
    "store killed": Fault(partial(_store_ended, signal.SIGKILL), "store", lasts_s=LONG_S),
    "store stopped": Fault(partial(_store_ended, signal.SIGTERM), "store"),
    "store compacted": Fault(_store_compacted, "store"),
    "host cut off from the store": Fault(_cut_off_from_store),
    "host cut off from the store beyond its lease": Fault(_cut_off_from_store, lasts_s=LONG_S),
    "host cut off": Fault(_cut_off, is_heard=True),
    "host cut off beyond its lease": Fault(_cut_off, is_heard=True, lasts_s=LONG_S),
    "link flaps": Fault(_flapping, is_heard=True),
    "link delays by 100 ms": Fault(lambda stage, host: bad_line(stage.lab, host, delay_s=0.1), is_heard=True),
    "link loses 20 %": Fault(lambda stage, host: bad_line(stage.lab, host, lost=0.2), is_heard=True),
    "link doubles 20 %": Fault(lambda stage, host: bad_line(stage.lab, host, doubled=0.2), is_heard=True),
    "GoBGP killed": Fault(_gobgp_killed, "gobgp", is_heard=True),
    "GoBGP paused": Fault(lambda stage, host: _paused(stage.speakers[host.name].process), "gobgp"),
    "Docker killed": Fault(_docker_killed, "docker"),
    "Docker paused": Fault(_docker_paused, "docker"),
}
