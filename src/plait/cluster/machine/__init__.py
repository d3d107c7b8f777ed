"""The machine of a member: its addresses, its firewall, and the faults that its files reveal."""
