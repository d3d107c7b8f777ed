"""The whole cluster in memory, kept current by one watch of the store, and its changes as events with names.

summaries.py   the fields that are shown of each kind of object, and access to the records behind them
describe.py    records -> the summary of one object
model.py       changes of the store -> events
"""
