"""The store in one SQLite file, beginning at `driver.py`. The other modules need no event loop."""
