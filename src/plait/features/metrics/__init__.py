"""Metrics for Prometheus. They are collected when a scraper asks, so an agent without one pays nothing.

agent.py       the parts that a driver gets: the HTTP server, and the samples of the host and the cluster
catalogue.py   every metric, with its unit and meaning
exposition.py  samples as Prometheus's text
operations.py  `plait metrics`
"""
