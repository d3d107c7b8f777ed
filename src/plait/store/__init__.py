"""The store, which holds all intent.

api.py                      the contract; `contract/` is its test suite
open.py, url.py             from a URL to its driver
keys.py                     the layout of Plait's records
kinds.py, relations.py      one declaration for each kind of record; the claims and references of objects
reads.py                    reading any number of records, and decoding them
shared_reads.py             the reads of one answer; `followed_reads.py` keeps them current for the next
identity.py                 how a host recognises its store
follow.py, lease.py         a prefix followed through outages; a lease that is renewed
view_loader.py              the prefixes that a host needs, and how their records enter its view
frozen.py, moving/          backups, and the move to another database
memory.py, sqlite/, etcd/   drivers that implement the contract directly
remote/                     the contract over one connection at a time: `redis/`, `postgresql/`
ordered/                    such a connection over an ordered list: `ovsdb/`, `zookeeper/`, `nats/`

Drivers in other packages may import `api`, `url`, `limits`, `interest`, `remote` and `ordered`
(docs/how-to/store-drivers.md).
"""
