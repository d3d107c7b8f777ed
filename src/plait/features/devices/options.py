"""The agent's options for devices: its UDP port, and its address on the internet."""

from dataclasses import dataclass
from typing import Annotated

from plait.agent.options.option import ConfigError, FeatureOptions, Option
from plait.features.devices.model import split_endpoint
from plait.model.checks import Invalid


@dataclass(frozen=True, kw_only=True)
class DeviceOptions(FeatureOptions):
    """Options for the tunnels of `plait device`."""

    device_port: Annotated[
        int,
        Option(
            "The UDP port at which this host ends the WireGuard tunnels of `plait device`. The host listens "
            "only while it has devices.",
            unit="port number",
            low=1,
            high=65535,
        ),
    ] = 7953
    device_endpoint: Annotated[
        str | None,
        Option(
            "The name or address at which devices reach this host, like `vpn.example.com`. Add `:PORT` if a "
            "NAT forwards another port to `device_port`.",
            automatic="the address of the interface that has the default route",
        ),
    ] = None

    def check(self) -> None:
        try:
            if self.device_endpoint is not None:
                split_endpoint(self.device_endpoint)
        except Invalid as error:
            raise ConfigError(f"option device_endpoint: {error}") from None


OPTIONS = DeviceOptions
