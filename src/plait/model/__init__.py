"""The data model. Pure, and each entity is frozen and validated on creation.

The core and its tools
    entities   hosts, networks, subnets and ports
    services   load-balanced services
    codec      the versioned JSON of entities
    formats    the numbers of the formats of files
    checks     checks of single values
    spelling   parsers for values as operators write them
    typos      suggestions for a mistyped name
    messages   messages and errors that carry their remedy
    numbers    the choice of free numbers
    recent     caches that are as large as the living things need

The topics
    networks/  addresses, names and settings of networks and their ports
    routing/   routers, external networks and uplinks
    security/  security groups, and their verdict on a connection
    underlay/  tunnels and the mesh between hosts
    cluster/   members, their rights, and the pool of controllers
    engines/   containers and their networks, as container engines have them
    compose/   Compose applications, their volumes, and the hosts that have their data
    health/    faults, and the tests that operators request
    view/      the part of the model that one host needs

Single facts arrive in a view (view/records.py), the view joins them (view/view.py), and apps read the result
(view/lens.py).
"""
