"""The host's replica of the store, on which containers start whether or not the store answers.

    store --follow--> stored records --+
    frontends ------> pending changes -+--> local store --> the view, and frontends
    gossip ---------> backends --------+
                      pending changes --write--> store

    scope      the prefixes that a host's containers may need
    records    stored records and pending changes, on disk, and the local store that follows from them
    services   a service with the backends that the store lacks
    replica    follows the store
    addresses  the addresses that the host holds in advance
    burst      the starts that are under way, which the writer waits for
    writer     makes the store equal to the host's ports
    own_ports  the frontends' access to all of this

`docs/design/containers.md` has the reasons and the hard cases.
"""
