"""`plait api`: the operations as REST resources, events, and the web UI. It is a process of its own.

The API and the CLI share one description, `plait.operations`. A request's fields are an operation's
parameters, the response is the value of its result, and OpenAPI is generated from both.

server.py            sockets, start and stop
tls.py               the port's certificate, and its renewal
app.py               all routes
rest/                requests to invocations, results to responses; OpenAPI
http.py              the steps that all requests share
websocket.py         the same steps for the WebSockets of features
running/             an operation with the caller's view of the store
live.py              topology and events, from one watch for all clients
rights.py            the rights of each role
resources.py         the method and path of each operation
token_operations.py  the operations on tokens
access/              tokens, rates, the audit log
protocol.py          a command line and its output, for `plait` with PLAIT_SERVER
problems.py          errors as problem details
page/                the static files of the web UI
"""
