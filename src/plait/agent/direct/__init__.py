"""The parts of the transport `direct` that flows alone can't do. They need only OpenFlow."""
