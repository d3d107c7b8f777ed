"""Click's errors with a remedy, which the API answers in a field of its own."""

import click


class CommandError(click.ClickException):
    """An operation has failed."""

    def __init__(self, problem: str, remedy: str) -> None:
        super().__init__(f"{problem}: {remedy}")
        self.remedy = remedy


class UsageError(CommandError, click.UsageError):
    """An operation was called wrongly."""


class BadParameter(CommandError, click.BadParameter):
    """A parameter's type or callback refuses a value. Click adds the parameter's name."""
