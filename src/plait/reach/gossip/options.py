"""A host's options for gossip, and its intervals and timeouts in seconds."""

from collections.abc import Callable
from dataclasses import dataclass
from pathlib import Path

import msgspec

from plait.reach.hosts import GRACE_S, Outlast, never_outlasts

DEFAULT_PORT = 7947


class Timing(msgspec.Struct, frozen=True, kw_only=True):
    """The timing of gossip. All hosts of a cluster should have the same.

    A dead host is detected after the wait until another host probes it (`probe_s`, on average), three pings
    `answer_s` apart, and the suspicion: `suspicion_low_s` when several hosts confirm it, `suspicion_high_s`
    when none does.
    """

    probe_s: float = 0.25
    answer_s: float = 0.1
    suspicion_low_s: float = 0.8
    suspicion_high_s: float = 2.0
    agent_s: float = 10.0
    """How long an agent may be down while its host answers: as long as its lease allows."""
    round_s: float = 0.03
    """The time between two rounds of sending changes; the first begins at once."""
    fanout: int = 3
    rounds: int = 2
    """Every host sends a change that it receives to `fanout` others, `rounds` times."""
    compare_low_s: float = 0.25
    compare_high_s: float = 4.0
    """The pauses between two comparisons of a topic: the low one after a change, then longer and longer."""
    ask_again_s: float = 0.2
    join_patience_s: float = 0.5
    """How long a new host waits for a member with all logs, if the other members are new as well."""
    alone_after_s: float = 5.0
    """How long known addresses or a topic's members may be silent before a host begins without them."""
    reconnect_s: float = 1.0
    """Between two attempts to reach a host that is dead, or of which only the address is known."""
    forget_s: float = 86400.0
    """How long a dead host's logs are kept for its return, at least."""


@dataclass(frozen=True, slots=True)
class GossipOptions:
    """`port`: UDP and TCP, the same on all hosts. `seeds`: addresses of possible members, besides those in
    the store. `bind`: the address to listen at, if not only the one that other hosts know.

    `keys_file` keeps the keys for a start without the store, `identity_file` the one by which this host signs
    (None: another for each start). `grace_s`: see `liveness.py`; `agent_s`: see `Timing`. `rests_s`
    returns, when the agent ends, for how many seconds the host's traffic goes on.
    """

    port: int = DEFAULT_PORT
    seeds: tuple[str, ...] = ()
    bind: str = ""
    keys_file: Path | None = None
    identity_file: Path | None = None
    grace_s: float = GRACE_S
    agent_s: float = 10.0
    rests_s: Callable[[], float] = lambda: 0.0
    outlast: Outlast = never_outlasts
