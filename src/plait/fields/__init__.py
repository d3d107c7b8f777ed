"""One table of fields for each kind of object, and the row that shows the object.

A table is a dataclass whose fields `option` declares. The flags of `create` and `set`, the fields of their
REST requests, the fields of manifests with their schema, and the plain values of the row follow from it.
The stored entities are in `plait.model`; a table only names their attributes.
"""
