"""The resolver: names of endpoints and services, and which clients may query them. Pure.

a host's view --feed.py--> entries --protocol.py--> name_index.py
a container's networks --> docker_search.py --> the first names of name_index.py and sandboxes.py
query --> resolver.py --> answering.py --ours--> answer
                                       --not ours--> forwarding.py --> upstream.py
                                                     forwarding.py --> outside_answers.py --> answer
query to Docker's resolver --> first_answers.py, with the names of sandboxes.py --> the same, or Docker
"""
