"""The messages of gossip (`messages.py`), and the key ring that encrypts them (`encryption.py`)."""
