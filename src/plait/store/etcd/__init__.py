"""The store on an etcd cluster, beginning at `driver.py`; `admin.py` manages its members and users."""
