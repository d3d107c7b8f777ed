"""Docker's pools of addresses.

Docker asks for a pool before it names the network, and for an address with nothing but the pool's
id. So the id is one that the network will have, too: the prefix, counted among those of this host's Docker
networks that have the same. Nothing has to be remembered between the two calls, and nothing is left of a
network that never came.

    RequestPool 10.0.0.0/24                -> 10.0.0.0/24, or 10.0.0.0/24#2 if a network here has it
    CreateNetwork with the pool 10.0.0.0/24   has that id from now on

A pool that Docker leaves to us may turn out to be for a network that exists, with other subnets. It is a mere
name then: containers have addresses of the network's subnets.

Docker repeats RequestPool until it likes the prefix, and holds every one that it did not like. So prefixes
that the host reaches otherwise are not proposed, and `ProposedPrefixes` ends the loop where Docker likes
none. Source: moby, daemon/libnetwork/ipams/remote and netutils.InferReservedNetworks.
"""

from collections import Counter
from collections.abc import Iterator
from collections.abc import Set as AbstractSet

from plait.model import checks
from plait.model.checks import Invalid

OF_SWARM = "swarm:"
"""Prefix of the ids of pools that a swarm's managers requested."""
MOST_PROPOSED = 64
"""Limit of prefixes that Docker may hold at a time without a network."""


class ProposedPrefixes:
    """Prefixes chosen for Docker, until Docker releases them or makes a network of them."""

    def __init__(self) -> None:
        self._held = Counter[str]()

    def __contains__(self, prefix: str) -> bool:
        return prefix in self._held

    def __iter__(self) -> Iterator[str]:
        return iter(self._held)

    def add(self, prefix: str) -> None:
        """Raises Invalid if Docker holds too many: an error is all that ends its loop."""
        if self._held.total() >= MOST_PROPOSED:
            raise Invalid(
                f"Docker takes {prefix} for no new network, because this host reaches it otherwise: use "
                f"'--subnet {prefix}' if the network is to have it all the same, or choose another prefix"
            )
        self._held[prefix] += 1

    def discard(self, prefix: str) -> None:
        """Forget one proposal of the prefix, if there is any."""
        self._held -= Counter([prefix])

    def clear(self) -> None:
        """Forget all: the Docker that held them has ended."""
        self._held.clear()


def id_of(prefix: str, taken: AbstractSet[str]) -> str:
    """The id that the next pool with this prefix has, beside those that are taken."""
    id, number = prefix, 1
    while id in taken:
        number += 1
        id = f"{prefix}#{number}"
    return id


def prefix_of(id: str) -> str:
    """The prefix of a pool. Raises Invalid for what is no id of ours."""
    return str(checks.prefix(id.removeprefix(OF_SWARM).partition("#")[0]))


def refuse_range(sub_pool: str) -> None:
    """Raise Invalid if `--ip-range` was given."""
    if sub_pool:
        raise Invalid(
            f"--ip-range {sub_pool} is for hosts that don't know of each other: leave it out, or "
            "restrict the addresses with 'plait subnet set --pool'"
        )
