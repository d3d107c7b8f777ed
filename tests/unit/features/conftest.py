"""The features' commands are tested with the fixtures of the core's."""

from tests.unit.cli.conftest import plait, refused

__all__ = ["plait", "refused"]
