"""`plait cluster`, which manages this host's membership and the managers, and `plait store`."""
