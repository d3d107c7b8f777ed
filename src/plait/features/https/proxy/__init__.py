"""One host's proxy: Caddy as an endpoint, in a network namespace of its own.

    client --> the host's ports 80 and 443 --> the public port, in the network plait/proxy --> Caddy
    Caddy --> a service's alias --> the proxy's port in that service's network --> the service --> a backend

Published ports keep the client's address, and the host uplink carries Caddy's requests to the CA. The switch
balances, drains and filters the proxy's connections like those of any other port.

addresses.py      the public network, and the aliases of services (pure)
namespace.py      the links, routes, translations and counters in the namespace
ports.py          the proxy's ports in the store
sites.py          the sites and translations that routes need (pure)
certificates.py   the files of own certificates; checks.py: the checks of backends
answers.py        the sites whose visitors get errors (pure)
caddy_config.py   Caddy's configuration (pure); reloads.py: when it is loaded (pure)
caddy.py          the running Caddy: its admin socket, and its certificates
proxy.py          follows the store, and keeps all of these as desired
"""
