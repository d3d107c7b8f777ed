"""The request that an agent connect to its caller: `forward/<host>/<id>`, under the caller's lease.

The record exists only until the agent has connected. The bytes of a connection never enter the store.
"""

import hashlib
from typing import ClassVar

from plait.model import checks
from plait.model.entities import Entity
from plait.store.keys import KeyPattern
from plait.store.kinds import LOCAL, RecordKind

FORWARDS = "forwards"
"""The ability of a host whose agent answers these requests."""
CALLBACK_TIMEOUT_S = 10.0
"""The time that an agent has to connect to the caller, and again to connect to the endpoint."""

request_key = KeyPattern[str, str]("forward/{host}/{id}")


class CallbackRequest(Entity, frozen=True, kw_only=True, gc=False):
    """A request that an agent connect to `callback_port` at `callback_address`, for the user `caller`.

    The agent sends the request's id. The caller answers with the secret that has this `digest`.
    """

    caller: str
    callback_address: str
    callback_port: int
    digest: str

    def __post_init__(self) -> None:
        checks.address(self.callback_address)
        checks.in_range(self.callback_port, 1, 65535, "TCP port")


class ForwardRequest(CallbackRequest, frozen=True, kw_only=True, gc=False):
    """A request for one connection to TCP port `number` of `port` (an id).

    With `is_check` the agent stops short of the endpoint.
    """

    kind: ClassVar[str] = "forward request"

    port: str
    number: int
    is_check: bool = False

    def __post_init__(self) -> None:
        super().__post_init__()
        checks.name(self.port, "port id")
        checks.in_range(self.number, 1, 65535, "TCP port")


def digest_of(secret: bytes) -> str:
    return hashlib.sha256(secret).hexdigest()


KINDS = (RecordKind(request_key.pattern, LOCAL),)
