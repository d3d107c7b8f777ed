"""The driver for tap-as-a-service, on Plait's mirrors. Only its plugins import this package.

driver.py    refuses what Plait can't copy, and reports changes
kinds.py     tap services with their tap flows, and tap mirrors
"""
