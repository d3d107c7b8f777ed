"""A registry on 127.0.0.1:5000 with one image, which only the user `ci` with the password `trial` may pull.

Its arguments are the image's layer and architecture. Source: OCI Distribution Specification, "Pull".
"""

import base64
import hashlib
import json
import sys
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from pathlib import Path

_TYPE = "application/vnd.oci.image."
_LOGIN = f"Basic {base64.b64encode(b'ci:trial').decode()}"
blobs = {}


def stored(kind, content):
    digest = f"sha256:{hashlib.sha256(content).hexdigest()}"
    blobs[digest] = content
    return {"mediaType": _TYPE + kind, "digest": digest, "size": len(content)}


layer = stored("layer.v1.tar", Path(sys.argv[1]).read_bytes())
settings = {"architecture": sys.argv[2], "os": "linux", "config": {"Cmd": ["httpd", "-f"]}}
config = json.dumps(settings | {"rootfs": {"type": "layers", "diff_ids": [layer["digest"]]}})
parts = {"config": stored("config.v1+json", config.encode()), "layers": [layer]}
text = json.dumps({"schemaVersion": 2, "mediaType": f"{_TYPE}manifest.v1+json", **parts})
manifest = stored("manifest.v1+json", text.encode())


class Registry(BaseHTTPRequestHandler):
    def do_HEAD(self):
        name = self.path.rpartition("/")[2]
        digest, is_known = (
            manifest["digest"] if name == "latest" else name,
            self.headers["Authorization"] == _LOGIN,
        )
        body = blobs.get(digest, b"") if is_known else b""
        self.send_response(401 if not is_known else 200 if body or self.path == "/v2/" else 404)
        self.send_header("WWW-Authenticate", 'Basic realm="trial"')
        self.send_header("Content-Type", manifest["mediaType"])
        self.send_header("Content-Length", str(len(body)))
        self.end_headers()
        return body

    def do_GET(self):
        self.wfile.write(self.do_HEAD())


ThreadingHTTPServer(("127.0.0.1", 5000), Registry).serve_forever()
