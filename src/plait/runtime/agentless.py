"""Errors on a server that has joined a pool of controllers, where the usual remedies would be wrong."""

import os

from plait.model.messages import Message

DEFAULT_STORE, DEFAULT_SOCKET = "/var/lib/plait/plait.db", "/run/plait/agent.sock"
OF_CONTROLLER = (
    "/etc/plait/pool/ca.key",
    "/etc/systemd/system/multi-user.target.wants/plait-controller.service",
    "/run/plait-controller",
)
_PROBLEM = "this server has no agent and no store, because controllers drive it"
NO_STORE = Message(_PROBLEM, "run this command on a manager")
NO_MOVE = Message(
    _PROBLEM, "give the project's networks Plait's driver in its file, as docs/how-to/controllers.md shows"
)
NO_AGENT = Message(
    "this server has no agent, because controllers drive it",
    "see docs/how-to/controllers.md for what works without one",
)
UNREAD_STORE = Message(
    f"this server has no agent, and its controllers don't read the store {DEFAULT_STORE}",
    "run this command on a manager, and remove that file",
)


def has_joined() -> bool:
    """Whether this server's switch has a certificate of `plait host add`."""
    return os.path.exists(f"{os.environ.get('OVS_SYSCONFDIR') or '/etc'}/openvswitch/plait/host.crt")


def lacks_store(url: str) -> bool:
    """Whether this is such a server, and `url` is the default store, which no controller reads."""
    if url != f"sqlite://{DEFAULT_STORE}" or not has_joined():
        return False
    # A controller may drive the switch of its own machine.
    return not (os.path.exists(DEFAULT_STORE) and any(map(os.path.exists, OF_CONTROLLER)))


def has_unread_store(url: str) -> bool:
    """Whether a change has created that store by mistake."""
    return lacks_store(url) and os.path.exists(DEFAULT_STORE)


def lacks_agent(socket: os.PathLike[str]) -> bool:
    """Whether that explains why nothing listens at a socket."""
    return os.path.dirname(socket) == os.path.dirname(DEFAULT_SOCKET) and has_joined()
