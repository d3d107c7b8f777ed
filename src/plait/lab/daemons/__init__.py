"""Third-party daemons that run on a host of the lab or beside it: Docker and etcd."""
