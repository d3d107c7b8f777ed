"""The option that enables plugins."""

from dataclasses import dataclass
from typing import Annotated

from plait.agent.options.option import ConfigError, FeatureOptions, Option

MAX_PLUGINS, MAX_CHARACTERS = 8, 4000
"""The option is a part of the host's record, which all hosts read."""


@dataclass(frozen=True, kw_only=True)
class PluginOptions(FeatureOptions):
    """Options for plugins."""

    plugins: Annotated[
        tuple[str, ...],
        Option(
            "Network services from other packages, in the order in which packets pass them. Each is a name "
            "and its arguments, separated by spaces. A plugin that is missing or fails closes its endpoints, "
            "unless its name ends in `?`. See docs/how-to/plugins.md.",
            automatic="none",
        ),
    ] = ()

    def check(self) -> None:
        if len(self.plugins) > MAX_PLUGINS:
            raise ConfigError(
                f"option plugins has {len(self.plugins)} entries", f"name at most {MAX_PLUGINS}"
            )
        if (size := sum(map(len, self.plugins))) > MAX_CHARACTERS:
            raise ConfigError(
                f"option plugins has {size} characters, and takes {MAX_CHARACTERS}",
                "keep long lists in a file",
            )
        for each in self.plugins:
            if not each.strip()[:1].isalnum():
                raise ConfigError(f"option plugins has the entry {each!r}", "begin it with a plugin's name")


OPTIONS = PluginOptions
