"""Reading from the store: objects by name or id, and networks, routers, ports and hosts' views as a whole."""
