"""The TCP ports of this host's endpoints that have forwarded connections. Pure."""

import msgspec

from plait.features import FeatureKey
from plait.model.view.kinds import ViewExtension, ViewKind

FORWARD_KEY = FeatureKey("forward")


class ForwardedPort(msgspec.Struct, frozen=True):
    """TCP port `number` of `port` (an id). It is not saved, because connections end with the agent."""

    port: str
    number: int

    @property
    def id(self) -> str:
        return f"{self.port}/{self.number}"


EXTENSION = ViewExtension({ForwardedPort: ViewKind(FORWARD_KEY, owns_flows=True)})
