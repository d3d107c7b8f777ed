"""Notifications and the history of problems (docs/design/alerts.md).

    the verdict --> watcher --> journal --> delivery --> messages --> webhook

`operations.py` has `plait problem`, and `commands.py` has `plait notify`.
"""
