"""The data model. Pure.

entities.py, routers.py, policy.py, services.py, external.py, qos.py
             the entities: frozen, and validated on creation (checks.py)
codec.py     their versioned JSON
formats.py   the numbers of the formats of files
recent.py    a cache that is as large as the living things need
topology.py, verdict.py
             which networks the routers connect, and which connections the rules allow
applications.py, volumes.py, volume_files.py, watched_files.py, service_data.py
             the services of Compose projects, their volumes, and the machines that have their data

view/        the part of the model that one host needs: single facts arrive (records.py), the view joins
             them (view.py), and apps read the result (lens.py)
"""
