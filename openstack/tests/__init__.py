from pathlib import Path

# This package hides Plait's own `tests`, whose `tests.support` these tests use too.
__path__.append(str(Path(__file__).parents[2] / "tests"))
