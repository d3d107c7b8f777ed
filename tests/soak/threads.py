"""A soak fails if one of its threads dies, because that thread's fault or witness is then missing."""

import threading
from collections.abc import Callable


def exit_code_of(main: Callable[[], int]) -> int:
    """Run `main`, and return its exit code; 1 if a thread has raised an exception meanwhile."""
    errors: list[BaseException | None] = []

    def record(failure: threading.ExceptHookArgs) -> None:
        errors.append(failure.exc_value)
        threading.__excepthook__(failure)

    former, threading.excepthook = threading.excepthook, record
    try:
        code = main()
    finally:
        threading.excepthook = former
    for error in errors:
        print(f"FAILED: a thread has died of {error!r}")
    return 1 if errors else code
