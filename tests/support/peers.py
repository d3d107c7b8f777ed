"""The reference of a comparison with a peer, such as Docker's bridge or its overlay."""

from collections.abc import Callable, Collection, Iterable, Iterator, Mapping
from functools import partial
from itertools import product
from typing import TypeVar

from plait.lab.waiting import WaitedInVain, wait_until

T = TypeVar("T")

_wait = partial(wait_until, timeout_s=120)


class PeerFailed(AssertionError):
    """The peer has lost requests that it has to answer, so the test shows nothing about Plait."""


def reference(
    peer: str,
    observe: Callable[[], T],
    losses: Callable[[T], Iterable[str]],
    wait: Callable[[Callable[[], bool], str], object] = _wait,
) -> T:
    """Return the peer's first observation without losses. Raises PeerFailed with the last ones."""
    observed: list[T] = []
    lost: list[str] = []

    def is_whole() -> bool:
        observed[:] = [observe()]
        lost[:] = losses(observed[0])
        return not lost

    try:
        wait(is_whole, f"{peer} answers all requests")
    except WaitedInVain as error:
        raise PeerFailed(f"the peer failed, so Plait is not judged: {peer}: {'; '.join(lost)}") from error
    return observed[0]


def neighbours(networks: Mapping[str, Collection[str]]) -> Iterator[tuple[str, str, str]]:
    """Yield each client and server with a network that they share, from the networks of each container."""
    for client, server in product(networks, repeat=2):
        yield from ((client, server, network) for network in networks[server] if network in networks[client])
