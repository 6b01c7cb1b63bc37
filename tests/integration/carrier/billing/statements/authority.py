"""A time-stamping authority on loopback, whose responses come from ``openssl ts``."""

import subprocess
import threading
from contextlib import contextmanager
from http.server import BaseHTTPRequestHandler, HTTPServer
from types import SimpleNamespace

CONFIG = """[tsa]
default_tsa = local
[local]
serial = serial
signer_cert = tsa.pem
signer_key = tsa.key
signer_digest = sha256
default_policy = 1.2.3.4
digests = sha256
certs = chain.pem
"""


def openssl(folder, line):
    return subprocess.run(["openssl", *line.split()], cwd=folder, check=True, capture_output=True).stdout


@contextmanager
def running_authority(folder):
    """Yield its ``url`` and ``queries``. A ``fault`` replaces its status and body. Its root is ``root.pem``."""
    signer = "-CA root.pem -CAkey root.key -addext extendedKeyUsage=critical,timeStamping"
    for name, options in ("root", ""), ("other", ""), ("tsa", signer):
        key = f"-newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes -keyout {name}.key"
        openssl(folder, f"req -x509 {key} -subj /CN={name} -out {name}.pem {options}")
    # Like many authorities, it sends further certificates after its own, and does not sort them as DER requires.
    (folder / "chain.pem").write_text((folder / "root.pem").read_text() + (folder / "other.pem").read_text())
    (folder / "tsa.cnf").write_text(CONFIG)
    state = SimpleNamespace(queries=[], fault=None)

    class Handler(BaseHTTPRequestHandler):
        def do_POST(self):
            types = self.headers["Content-Type"], self.headers["Accept"]
            assert types == ("application/timestamp-query", "application/timestamp-reply")
            state.queries.append(self.rfile.read(int(self.headers["Content-Length"])))
            (folder / "query").write_bytes(state.queries[-1])
            status, body = state.fault or (200, openssl(folder, "ts -reply -config tsa.cnf -queryfile query"))
            self.send_response(status)
            self.end_headers()
            self.wfile.write(body)

    with HTTPServer(("127.0.0.1", 0), Handler) as server:
        state.url = f"http://127.0.0.1:{server.server_port}/tsr"
        threading.Thread(target=server.serve_forever, args=(0.05,), daemon=True).start()
        try:
            yield state
        finally:
            server.shutdown()
