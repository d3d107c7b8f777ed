"""The services of small releases, in the form of a Compose file."""

import json

SERVE = """busybox mkdir -p /tmp/cgi-bin; cd /tmp/cgi-bin; echo "serving $$VERSION"
printf '#!/bin/sh\\nprintf "Status: %s X\\\\r\\\\n\\\\r\\\\n%s"' "$${STATUS:-200}" "$$VERSION" >index.cgi
busybox chmod +x index.cgi; httpd -f -h /tmp -p "$${PORT:-80}" & trap 'sleep 1; exit' TERM; wait"""
CHECK = {
    "test": ["CMD", "cat", "/tmp/cgi-bin/index.cgi"],
    "interval": "1s",
    "retries": 2,
    "start_period": "3s",
}


def shell(script, **more):
    return {"image": "lab", "command": ["sh", "-c", script], "stop_signal": "KILL", **more}


def server(script="exec sleep 999", **more):
    return shell(script, **{"restart": "unless-stopped", **more})


def api(version="v1", script=SERVE, **variables):
    labels = {"plait.service": "api:80", "plait.http": "api.example.com"}
    environment = {"VERSION": version, **variables}
    return server(script, labels=labels, healthcheck=CHECK, environment=environment, stop_signal="TERM")


def write(folder, services, **top):
    project = {"services": services, "volumes": {"rows": {}}, "networks": {"back": {}}, **top}
    folder.write({"compose.yaml": json.dumps(project)})
