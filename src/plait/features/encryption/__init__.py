"""Encryption: a WireGuard mesh below the tunnels, so that everything between hosts is encrypted.

    option encryption --> membership.py  the host enters the mesh with its key and address, or leaves it
                      --> peers.py       the peers that follow from all hosts' records, by difference (pure)
                      --> mesh.py        the device and its routes, kept as they have to be
    NATs              --> contacts.py    endpoints (questions.py) and relays, and which of them answer
    a key is due      --> rotation.py    packets take a second device: handover.py (pure)
    plain tunnels     --> agent.py       a running host moves into the mesh

The device, its peers and its routes stay when the agent ends: traffic goes on, and the next agent takes
them over. All code that touches the kernel is in `kernel/`.
"""
