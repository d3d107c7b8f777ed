"""The netavark plugin: how podman plugs containers in.

    podman --> netavark --arguments, JSON--> plait --as it is--> the agent's socket: calls.py
                                                                     request.py: what is asked for
                                                                     attachments: done

    network create    create              the network in Plait is made, if there is none
    run, start        setup, per network  a port
    stop, kill, rm    teardown            gone
    network rm        nothing             podman calls no plugin, so the network in Plait stays

Source: github.com/containers/netavark, plugin-API.md and src/network/types.rs; containers/common,
libnetwork/netavark.
"""
