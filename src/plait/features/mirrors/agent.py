"""The agent's part in mirrors, besides their flows."""

from collections.abc import Iterator

from plait.agent.driver import Driver
from plait.agent.part import Part, SwitchOnly
from plait.features.mirrors.view import MIRROR, is_tapped


class MirrorSupport(Part):
    """Keeps sources and targets off the fast path, which would mistake a copy's path for the packet's."""

    switch_only = (SwitchOnly(is_tapped, (MIRROR,), outlasts_view=True),)


def parts(driver: Driver) -> Iterator[Part]:
    yield MirrorSupport()
