"""A manager's etcd: its unit, its members, and the users and roles of hosts."""
