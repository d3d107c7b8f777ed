"""The language of apps, and a simulator of the flows that they build. Pure.

`pipeline.py` numbers the tables, `tables/` declares their priorities, and `registers.py` names the registers.
docs/design/pipeline.md is generated from them. `trace.py` runs a packet through a switch's flows.
"""
