"""Generates docs/reference/configuration.md: every option, as declared."""

from plait.agent.options.config import DEFAULT_FILE, FILE_VARIABLE, Config
from plait.agent.options.option import ENVIRONMENT_PREFIX, Declared, declared

INTRODUCTION = (
    "# Configuration of the agent\n\n`plait agent` takes an option such as `lease_ttl_s` from the flag "
    f"`--lease-ttl-s`, else from the environment\n(`{ENVIRONMENT_PREFIX}LEASE_TTL_S`), else from a file in "
    f"[TOML](https://toml.io): `{DEFAULT_FILE}`, or the\none that `--config` or `${FILE_VARIABLE}` names. "
    "Write several values as a list, or separate them with commas. An unknown\noption in the file is an "
    "error. Plait reads files as UTF-8, with or without a byte-order mark. Only YAML and JSON may also be "
    "UTF-16.\n\nNo option is "
    "needed on a single machine. For a cluster, `store` is:\n\n```toml\nstore = "
    '"etcd://10.0.0.11:2379,10.0.0.12:2379,10.0.0.13:2379"\nunderlay_address = "10.0.0.21"\ntransports = '
    '["geneve"]\nlog_format = "json"\n```\n\nGenerated from the declarations in `src/plait/agent/options` '
    "by `make docs`: change these, not this page.\n"
)


def document() -> str:
    """Return the reference page as Markdown."""
    return "\n".join([INTRODUCTION, *(_section(declaration) for declaration in declared(Config))])


def _section(declaration: Declared) -> str:
    default = declaration.default_text if declaration.option.automatic else f"`{declaration.default_text}`"
    values = _range_text(declaration)
    return f"## {declaration.name}\n\n{declaration.option.effect}\n\nDefault: {default}{values}.\n"


def _range_text(declaration: Declared) -> str:
    """Return the values that an option may have, which are printed after its default."""
    if declaration.choices:
        amount = "one or more" if isinstance(declaration.default, tuple) else "one"
        return f" ({amount} of {', '.join(f'`{choice}`' for choice in declaration.choices)})"
    return (
        f" ({declaration.option.unit}, {declaration.option.low:g} to {declaration.option.high:g})"
        if declaration.option.unit
        else ""
    )
