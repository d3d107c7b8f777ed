"""Standby copies, the recovery of a store from one, and the hosts that follow it."""
