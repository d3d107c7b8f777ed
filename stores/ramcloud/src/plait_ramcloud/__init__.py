"""RAMCloud as Plait's store, on the `Log` interface."""
