"""The option by which a host lets its containers' logs leave it."""

from dataclasses import dataclass
from typing import Annotated

from plait.agent.options.option import FeatureOptions, Option


@dataclass(frozen=True, kw_only=True)
class LogOptions(FeatureOptions):
    """Options for `plait logs`."""

    remote_logs: Annotated[
        bool,
        Option(
            "Let `plait logs` and the web UI read the logs of this host's Docker containers. Logs can hold "
            "secrets: see [who can then read them](security.md#remote-logs).",
        ),
    ] = False


OPTIONS = LogOptions
