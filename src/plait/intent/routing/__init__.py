"""Routers: their interfaces, routes, peerings and gateways."""
