"""Metadata for the guests of this host, by HTTP.

server.py   connections of guests, each with one request
guests.py   the requesting guest, and its data in the view
nova.py     requests that OpenStack's Nova answers
"""
