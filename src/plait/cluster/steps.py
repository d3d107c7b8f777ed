"""Setup of a machine in idempotent steps, so that an interrupted command can simply be repeated."""

from collections.abc import Awaitable, Callable, Sequence
from dataclasses import dataclass

Say = Callable[[str], None]


@dataclass(frozen=True, slots=True)
class Step:
    """`what` is in the imperative, as `start etcd`. `is_done` must not change anything."""

    what: str
    is_done: Callable[[], bool]
    do: Callable[[], Awaitable[None]]


async def carry_out(steps: Sequence[Step], say: Say, *, is_dry: bool) -> None:
    """Run and print the steps that are not done yet, or with `is_dry` only print them. Stops at a failure."""
    for step in steps:
        if step.is_done():
            say(f"{step.what}: done already")
        elif is_dry:
            say(f"would {step.what}")
        else:
            say(step.what)
            await step.do()
