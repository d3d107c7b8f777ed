"""Network services from other packages, whose interface is `plait.plugin`.

A plugin yields rules, and Plait makes the flows. Raw flows would make tables and registers a public
interface, and would need a verifier. A rule can only drop a packet or return it to the place where it left
the pipeline, so it can't bypass port security or groups. This guards against mistakes, not hostile code.

All plugins are one app of the compiler (`flows.py`), whose owners are the local endpoints. So they are
incremental, a port is not up before their flows are, and a restart sends no flow. The packets of a port
without rules meet no further table.

The host owns its list. The agent loads it from its options before it compiles, so a reboot, a lost store or
a partition changes nothing. The host's record has a copy, from which `plait trace` loads the same plugins,
and by which hosts notice that another one lacks a plugin. The rules would be too large for the store.

A failure blocks the endpoint's traffic, because Plait can't know whether the missing rules would have dropped
a packet. The agent still starts, so that the status can report the cause.
"""
