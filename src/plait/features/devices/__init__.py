"""Devices: laptops and phones that are ports of a network, through a stock WireGuard client.

    client ==WireGuard==> the host's UDP port --> a namespace --> the device's own veth --> the switch

Rule 1: private keys stay where they were made. The store has public keys only, because every member reads it.
Rule 2: each of a device's hosts accepts its handshake, and the port moves to the host that got the last one.
So the client chooses the host, and no host has to decide whether another one is lost.
Rule 3: a device reaches no host, whatever its rules allow. It has routes only to Plait's own networks, and
flows.py drops its packets to the hosts' own ports in them (option host_networks).
Rule 4: a device has a port in each of its networks, but the client has only the first port's addresses,
because clients can't choose a source by the destination. The namespace translates them for the others.

model.py         the stored types; records.py: their keys; intent.py: their changes
view.py          a host's devices and their routes; namespace.py: the kernel's side of them
agent.py         the part that serves devices; reports.py: its writes to the store
host.py          the host's key and UDP port; options.py: the agent's options
fields.py        the fields that operations.py (commands, REST) and manifest.py share
client_file.py   the client's configuration
states.py        the state of a device, for lists and `plait status`; diagnose.py: events and `plait why`
"""
