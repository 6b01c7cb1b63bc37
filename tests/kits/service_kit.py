"""Runs ``ledgerd serve`` on a carrier's directory from ``tests.kits.carrier_kit``."""

import json
import urllib.error
import urllib.request
from contextlib import contextmanager

from harness.warm_start import start_speaking

from ledgerd.base.runtime.clock import now_ms
from tests.kits.waiting import WAIT_S, wait_until

_DIRECT = urllib.request.build_opener(urllib.request.ProxyHandler({}))


class Served:
    """A running service. Its log is in the file ``log``."""

    def __init__(self, carrier, process, log):
        self.carrier, self.process, self.log = carrier, process, log

    def request(self, method, path, body=None, *, token=None, base=None):
        """Return the status and the body, decoded if it is JSON. token: by default the admin's; empty for none."""
        token = self.carrier.read_admin_token() if token is None else token
        headers = {"Content-Type": "application/json"} | ({"Authorization": f"Bearer {token}"} if token else {})
        data = None if body is None else json.dumps(body).encode()
        request = urllib.request.Request((base or self.carrier.api_url) + path, data, headers, method=method)
        try:
            response = _DIRECT.open(request, timeout=WAIT_S)
        except urllib.error.HTTPError as error:
            response = error
        with response:
            text = response.read()
            return response.status, json.loads(text) if "json" in response.headers.get_content_type() else text.decode()

    def get(self, path):
        status, body = self.request("GET", path)
        assert status == 200, body
        return body

    def chain(self, name):
        """Return a chain's entry in /v1/chains; empty if the service has none."""
        return next((chain for chain in self.get("/v1/chains")["chains"] if chain["name"] == name), {})

    def post_cdrs(self, cdrs):
        token = self.carrier.platform_token.read_text().strip()
        status, body = self.request("POST", "/v1/ingest/kamailio", cdrs, token=token, base=self.carrier.agent_url)
        assert status == 202, body

    def until(self, condition):
        """Return the first true result of ``condition``."""

        def while_running():
            result = condition()
            assert result or self.process.poll() is None, self.log.read_text()[-3000:]
            return result

        return wait_until(lambda: self.log.read_text()[-3000:], while_running)


@contextmanager
def serving(carrier):
    """Run the service of a directory, and check that it stops cleanly unless the test has ended it."""
    log = carrier.path.with_suffix(".log")
    command = ["ledgerd.cli.ledgerd", "serve", "--home", carrier.path]
    with log.open("ab") as errors, start_speaking(*command, log=errors) as process:
        try:
            assert process.stdout.readline(), log.read_text()
            yield Served(carrier, process, log)
            if process.poll() is None:
                process.terminate()
                assert process.wait(WAIT_S) == 0, log.read_text()[-3000:]
        finally:
            process.kill()


def kamailio_cdr(name, source, target, *, talk_s=60, end_ms=None, **fields):
    """Return the CDR of an answered call from the address ``source`` to the address ``target``."""
    end_s = (end_ms or now_ms()) // 1000
    return {
        "call_id": name,
        "from_tag": "1",
        "start_time": f"{end_s - talk_s}.000",
        "end_time": f"{end_s}.000",
        "duration": f"{talk_s}.000",
        "ledger_duration": "talk",
        "sip_code": "200",
        "from": "sip:+442071838750@example.net",
        "to": "sip:+33142685300@example.net",
        "src_ip": source,
        "dst_ip": target,
        **fields,
    }
