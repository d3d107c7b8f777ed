"""`python -m tests.support.gossip FIRST [LAST]`: play the histories of these seeds; print the broken ones."""

import sys

from tests.support.gossip.history import Broken, play


def main(first: int, last: int) -> int:
    """Return the number of histories that broke."""
    broken = 0
    for seed in range(first, last + 1):
        try:
            play(seed)
        except Broken as error:
            broken += 1
            print(f"{error}\n")
    print(f"{last - first + 1} histories, {broken} broken")
    return broken


if __name__ == "__main__":
    numbers = [int(argument) for argument in sys.argv[1:]] or [0]
    sys.exit(main(numbers[0], numbers[-1]) > 0)
