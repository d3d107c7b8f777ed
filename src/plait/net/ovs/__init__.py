"""Open vSwitch: its database, OpenFlow and its control sockets. `vswitch/` has the desired state."""
