"""Neutron on Plait.

Neutron's database is the truth, and Plait's store follows it:

    an API request ─▶ Neutron's database ─▶ changed(kind, id) ─▶ settle ─▶ Plait's store ─▶ agents
                            ▲                                       │
                            └──── status of ports, living hosts ◀───┘

Rule 1: no event is believed. It only says that a thing may have changed; `settle` reads what Neutron has now
and makes Plait's the same.
Rule 2: after a write, `settle` reads both sides again, until they are equal. So the last writer has seen the
last state, whatever the order of events and however many servers write.
Rule 3: an audit compares everything, at the start and every few minutes, and settles what differs. It mends
what a crash, a lost store or a restored backup left behind.
Rule 4: a request never waits for Plait. Whatever Plait can't do is refused before Neutron commits it. If it
becomes impossible by a change of another thing, `wanted` leaves that part out, and `left_out` names it.
Rule 5: a part that closes is written even if Plait refuses another part of the same thing.
Rule 6: `plait status` shows every thing that stays different, and every part that is left out.

A thing's name in Plait is its id in Neutron, and all of a cloud is in one project of Plait.

    sync/     the engine: what is a kind, how one is settled, audited and kept up in each process
    kinds/    networks, subnets, ports, groups: one file each, with a pure function from one side to the other
    ml2/      the mechanism driver
    l3/       routers, floating addresses and port forwardings
    services/ drivers for QoS, trunks and logs

**To add a kind**, subclass `sync.kind.Kind`: its docstring says what each method does. A plugin or driver
registers it when it is made, and reports changes after Neutron's commit, from any thread:

    from plait_neutron import sync

    sync.register(RouterKind())
    sync.changed("router", router_id)

`wanted` raises `plait.model.checks.Invalid` for what Plait can't do. Call it before the commit, too, so that
the client is told the reason (`sync.refuse_impossible`).
"""
