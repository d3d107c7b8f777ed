"""Neutron on Plait.

Neutron's database is the truth, and Plait's store follows it:

    an API request ─▶ Neutron's database ─▶ changed(kind, id) ─▶ settle ─▶ Plait's store ─▶ agents
                            ▲                                       │
                            └──── status of ports, living hosts ◀───┘

Rule 1: an event only means that an object may have changed. `settle` reads its current state from Neutron,
and writes that to Plait.
Rule 2: after a write, `settle` reads both sides again, until they are equal. So the last writer has seen the
last state, whatever the order of events and however many servers write.
Rule 3: an audit compares everything, at the start and every few minutes, and settles what differs. It repairs
the differences that a crash, a lost store or a restored backup left behind.
Rule 4: a request never waits for Plait. The driver refuses an unsupported request before Neutron commits it.
If a change of another object makes a part impossible, `wanted` leaves that part out, and `left_out` names it.
Rule 5: a change that blocks traffic is written even if Plait refuses another part of the same object.
Rule 6: `plait status` shows every object that stays different, and every part that is left out.

An object's name in Plait is its id in Neutron, and one project of Plait holds the whole cloud.

    sync/     the engine: kinds of objects, and how each process reconciles ("settles") and audits them
    kinds/    networks, subnets, ports, security groups: one file each, with a pure mapping to Plait's model
    ml2/      the mechanism driver
    l3/       routers, floating IPs and port forwardings
    services/ drivers for QoS, trunks and logs

**To add a kind**, subclass `sync.kind.Kind`: its docstrings describe each method. A plugin or driver
registers it on creation, and reports changes after Neutron's commit, from any thread:

    from plait_neutron import sync

    sync.register(RouterKind())
    sync.changed("router", router_id)

`wanted` raises `plait.model.checks.Invalid` for what Plait can't do. Call it before the commit, too, so that
the client receives the reason (`sync.refuse_impossible`).
"""

from plait.runtime.host_packages import Needed, check_packages

check_packages("plait-neutron", Needed("neutron", "26", newest=29), Needed("neutron-lib", "3.18"))
