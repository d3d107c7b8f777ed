"""The agent's options by topic. `config.py` combines them."""
