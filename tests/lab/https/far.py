"""Further servers on the internet of a lab with a provider."""

from plait.lab import netns
from plait.lab.lab import Lab
from plait.lab.outside import FAR_V4


def far_address(lab: Lab, address: str) -> str:
    """Give the far machine a further IPv4 address, and return it."""
    netns.ip_batch([f"addr replace {address}/32 dev lo"], namespace=lab.provider.far)
    netns.ip_batch([f"route replace {address}/32 via {FAR_V4}"], namespace=lab.settings.fabric)
    return address
