"""The suites that run part by part: `make ci PARTS=…`, `gate`, `test-all`, `kernel` and `machines`."""
