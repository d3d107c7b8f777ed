"""`plait api`: the commands as REST resources, events, and the web UI. It is a process of its own.

The commands are the one description. A request becomes a command line, the command's JSON becomes the
response, and OpenAPI is generated from its options and the type of its answer. So both always agree.

cli.py       `plait api`, and its tokens
server.py    sockets, TLS, start and stop
app.py       all routes
rest/        requests to command lines, answers to responses; OpenAPI
http.py      the steps that all requests share
running/     a command in a thread, with the caller's view of the store
live/        topology and events, from one watch for all clients
access/      tokens, rates, rights, the audit log
resources.py the method and path of each command
problems.py  errors as problem details
page/        the static files of the web UI
"""
