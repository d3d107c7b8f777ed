"""The mesh: WireGuard below the tunnels, so that everything between hosts is encrypted.

    option encryption --> entry.py       the host enters the mesh, or leaves it
                      --> membership.py  this host's key, address and record; all others' records
                      --> peers.py       the peers that follow from them, by difference (pure)
                      --> mesh.py        the device and its routes, kept as they have to be
    NATs              --> contacts.py    endpoints (questions.py), which answer (ways.py); relays.py
    a key is due      --> rotation.py    packets take a second device: detours.py, handover.py (pure)
    plain tunnels     --> migration.py   a running host moves into the mesh

The device, its peers and its routes stay when the agent ends: traffic goes on, and the next agent takes
them over. What touches the kernel is in `net/wireguard.py` and `net/mesh_*.py`.
"""
