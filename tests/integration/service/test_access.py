"""Sessions, single sign-on behind nginx, tokens, and the record of who did what."""

import base64
import json
import re
import shutil
import subprocess
from contextlib import closing, suppress
from http.client import HTTPConnection
from pathlib import Path

import pytest

from ledgerd.carrier.directory import Carrier
from ledgerd.setup.free_ports import free_ports
from tests.integration.service.whole_way_kit import RefusedError, Service, until
from tests.integration.service.wholesaler_kit import BETA, FRENCH, NOON, running_wholesaler
from tests.waiting import WAIT_S

MANUAL = Path(__file__).parents[3] / "docs" / "operate" / "access.md"
PAGE = {"X-Requested-With": "ledgerd"}
NGINX = shutil.which("nginx") or shutil.which("nginx", path="/usr/sbin")


def send(address, method, path, headers, body=None):
    with closing(HTTPConnection(address, timeout=WAIT_S)) as connection:
        connection.request(method, path, body and json.dumps(body), {"Content-Type": "application/json"} | headers)
        response = connection.getresponse()
        return response.status, response.read().decode(), response.getheader("Set-Cookie")


def test_colleague_acts_in_a_session_until_the_token_is_revoked(tmp_path, monkeypatch):
    with running_wholesaler(tmp_path, monkeypatch) as alpha:
        api, trunk = alpha.carrier.settings.api, {"partner": "beta", "address": [BETA]}
        token = alpha.request("POST", "/v1/tokens", {"name": "clerk", "roles": ["settle", "private"], "days": 3})[
            "token"
        ]
        _, _, cookie = send(
            api, "POST", "/v1/session", {"Authorization": f"Bearer {token}", "Origin": "https://a.example"}
        )
        assert {"HttpOnly", "SameSite=Strict", "Secure"} <= set(cookie.split("; "))
        assert token not in cookie
        session = {"Cookie": cookie.partition(";")[0]}
        for headers, status in (({}, 403), (PAGE | {"Sec-Fetch-Site": "same-site"}, 403), (PAGE, 200)):
            assert send(api, "PUT", "/v1/declared-trunks/main", session | headers, trunk)[0] == status
        payment = {
            "partner": "beta",
            "date": str(NOON.date()),
            "amount": "10.02",
            "currency": "EUR",
            "reference": "TR-1",
        }
        for path, body, status in (
            ("/chains/beta-own/v1/records/find", {"number": f"+{FRENCH}"}, 200),
            ("/v1/payments", payment | {"direction": "received"}, 200),
            ("/v1/tokens", {"name": "other", "roles": ["submit"]}, 403),
            ("/v1/session", None, 401),
        ):
            answer = send(api, "POST", path, session | PAGE, body)
            assert answer[0] == status, answer

        (task,) = alpha.request("GET", "/v1/chains")["tasks"]
        assert task["text"].startswith("The token clerk expires on")
        activity = alpha.request("GET", "/v1/activity")["activity"]
        own = [(each["subject"], each["partner"]) for each in activity if each["actor"] == "clerk"]
        assert own == [("books", "beta"), ("numbers", "beta"), ("trunks", "beta")]
        assert FRENCH not in str(activity)
        assert len(alpha.request("GET", "/v1/activity?search=gamma+rates")["activity"]) == 2

        with pytest.raises(RefusedError, match="cannot revoke your own"):
            alpha.request("DELETE", "/v1/tokens/admin")
        alpha.request("DELETE", "/v1/tokens/clerk")
        assert send(api, "GET", "/chains/beta-own/v1/head", session)[0] == 401
        assert send(api, "GET", "/v1/chains", {"X-Forwarded-User": "admin", "X-Forwarded-Groups": "finance"})[0] == 401


@pytest.mark.system
@pytest.mark.skipif(not NGINX, reason="Debian packages missing: nginx-light")
def test_single_sign_on_behind_nginx(tmp_path):
    settings, location = re.findall(r"```\w+\n(.*?)```", MANUAL.read_text(), re.DOTALL)
    alpha, proxy = Service(tmp_path, "alpha"), f"127.0.0.1:{free_ports(1)[0]}"
    alpha.carrier.settings_file.write_text(f"{alpha.carrier.settings_file.read_text()}\n{settings}")
    alpha.carrier = Carrier.open(alpha.carrier.path)
    api = alpha.carrier.settings.api
    (tmp_path / "users").write_text("clerk:{PLAIN}secret\nguest:{PLAIN}secret\n")
    temporary = "".join(f"{kind}_temp_path {kind};" for kind in ("client_body", "proxy", "fastcgi", "uwsgi", "scgi"))
    (tmp_path / "nginx.conf").write_text(f"""daemon off; master_process off; pid nginx.pid; events {{}}
        http {{ access_log off; {temporary} map $remote_user $groups {{ clerk "staff, finance"; }}
            server {{ listen {proxy}; auth_basic ledgerd; auth_basic_user_file users;
                {location.replace("127.0.0.1:8080", api)} }} }}""")
    claimed = {"X-Forwarded-User": "admin", "X-Forwarded-Groups": "support"}

    def as_user(name, method="GET", path="/v1/session", body=None, headers=PAGE):
        login = {"Authorization": f"Basic {base64.b64encode(f'{name}:secret'.encode()).decode()}"}
        with suppress(ConnectionRefusedError):
            return send(proxy, method, path, claimed | login | headers, body)

    alpha.start()
    with subprocess.Popen([NGINX, "-e", "stderr", "-p", tmp_path, "-c", "nginx.conf"]) as nginx:
        try:
            user = json.loads(until(lambda: as_user("clerk"))[1])
            assert user == {"name": "clerk", "roles": ["settle", "settle-read"], "is_single_sign_on": True}
            assert (as_user("guest")[0], send(api, "GET", "/v1/session", claimed)[0]) == (403, 401)
            change = "PUT", "/v1/declared-trunks/own", {"partner": "alpha", "address": [BETA]}
            assert [as_user("clerk", *change, headers)[0] for headers in ({}, PAGE)] == [403, 200]
            assert alpha.request("GET", "/v1/activity")["activity"][0]["actor"] == "clerk"
        finally:
            nginx.terminate()
            alpha.stop()
