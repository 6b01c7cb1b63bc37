"""Sessions, single sign-on behind nginx, tokens, and the record of who did what."""

import base64
import json
import re
import shutil
import subprocess
from contextlib import closing, suppress
from http.client import HTTPConnection
from pathlib import Path
from types import SimpleNamespace

import pytest
from aiohttp.test_utils import make_mocked_request

from ledgerd.base.http.errors import Forbidden
from ledgerd.carrier.app.access.auth_proxy import AuthProxy
from ledgerd.carrier.installation.directory import Carrier
from ledgerd.carrier.service.uploads.uploaded_files import FILE_BYTES_MAX
from ledgerd.setup.free_ports import free_ports
from tests.integration.service.whole_way_kit import RefusedError, Service, until
from tests.integration.service.wholesaler_kit import BETA, FRENCH, call_noon, running_wholesaler
from tests.kits.waiting import WAIT_S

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
            "date": str(call_noon().date()),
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
            assert user == {"name": "clerk", "roles": ["read", "settle", "settle-read"], "is_single_sign_on": True}
            assert (as_user("guest")[0], send(api, "GET", "/v1/session", claimed)[0]) == (403, 401)
            change = "PUT", "/v1/declared-trunks/own", {"partner": "alpha", "address": [BETA]}
            assert [as_user("clerk", *change, headers)[0] for headers in ({}, PAGE)] == [403, 200]
            assert alpha.request("GET", "/v1/activity")["activity"][0]["actor"] == "clerk"
            assert as_user("clerk", headers={"Cookie": "_oauth2_proxy=" + "c" * 30_000})[0] == 200
            upload = PAGE | {"Content-Type": "application/octet-stream"}
            assert as_user("clerk", "POST", "/v1/uploads?name=calls.csv", "c" * (65 << 20), upload)[0] == 200
            assert f"client_max_body_size {FILE_BYTES_MAX >> 30}g;" in location
        finally:
            nginx.terminate()
            alpha.stop()


def test_metrics_have_amounts_only_for_those_who_may_read_them(tmp_path, monkeypatch):
    with running_wholesaler(tmp_path, monkeypatch) as alpha:

        def names(token):
            status, text, _ = send(alpha.carrier.settings.api, "GET", "/metrics", {"Authorization": f"Bearer {token}"})
            assert status == 200
            return set(re.findall(r"^ledger_settle_\w+", text, re.MULTILINE))

        reader = alpha.request("POST", "/v1/tokens", {"name": "reader", "roles": ["settle-read"], "days": 1})["token"]
        totals = SimpleNamespace(calls={("beta", "matched"): 1}, amounts={("beta", "EUR"): (5, 1)})
        monkeypatch.setattr("ledgerd.carrier.billing.accounts.metrics.read_partner_totals", lambda *_: totals)
        monitor = alpha.request("POST", "/v1/tokens", {"name": "monitor", "roles": ["read"]})["token"]
        hidden = names(reader) - names(monitor)
        assert hidden == {"ledger_settle_charged", "ledger_settle_difference"}


@pytest.mark.parametrize(
    ("settings", "groups", "has_access"),
    [
        ({}, "staff, finance", True),
        ({}, "staff|finance", False),
        ({"groups_separator": "|"}, "staff|finance", True),
        ({"groups_header": "X-authentik-groups"}, "staff|finance", True),
        ({"groups_header": "X-authentik-groups"}, "staff,finance", True),
        ({"groups_header": "X-authentik-groups"}, "staff|sales,finance", False),
        ({"groups_header": "X-authentik-groups", "groups_separator": "|"}, "sales,finance", False),
    ],
)
def test_a_part_of_a_name_is_not_a_group(settings, groups, has_access):
    table = {"addresses": ["127.0.0.1"], "roles": {"finance": ["settle"]}} | settings
    proxy = AuthProxy(SimpleNamespace(settings_file="carrier.toml", settings=SimpleNamespace(auth_proxy=table)))
    headers = {"X-Forwarded-User": "clerk", settings.get("groups_header", "X-Forwarded-Groups"): groups}
    request = make_mocked_request("GET", "/", headers).clone(remote="127.0.0.1")
    if has_access:
        assert "settle" in proxy.user_of(request).roles
    else:
        with pytest.raises(Forbidden):
            proxy.user_of(request)


def test_single_sign_on_with_an_identity_token_and_a_long_name(tmp_path):
    alpha, name = Service(tmp_path, "alpha"), "u" * 255
    settings = '[auth_proxy]\naddresses = ["127.0.0.1"]\nroles = {finance = ["settle"]}\n'
    alpha.carrier.settings_file.write_text(f"{alpha.carrier.settings_file.read_text()}\n{settings}")
    alpha.carrier = Carrier.open(alpha.carrier.path)
    api, identity = alpha.carrier.settings.api, {"Authorization": f"Bearer eyJ{'a' * 60}.{'b' * 9000}.{'c' * 342}"}
    user = identity | {"X-Forwarded-User": name, "X-Forwarded-Groups": "finance"}
    platform = {"Authorization": f"Bearer {alpha.carrier.platform_token.read_text().strip()}"}
    alpha.start()
    try:
        for method, path, headers, status in (
            ("GET", "/v1/money", user, 200),
            ("GET", "/v1/money", identity, 401),
            ("GET", "/v1/money", user | platform, 403),
            ("GET", "/v1/money", user | {"Authorization": "Bearer lt_revoked"}, 401),
            ("GET", "/v1/money", user | {"Sec-Fetch-Site": "cross-site"}, 403),
            ("GET", "/v1/money", user | {"X-Forwarded-User": "u" * 513}, 401),
            ("POST", "/v1/session", user | PAGE, 401),
        ):
            assert send(api, method, path, headers)[0] == status, (path, status)
        change = "PUT", "/v1/declared-trunks/own"
        trunk = {"partner": "alpha", "address": [BETA]}
        assert [send(api, *change, user | headers, trunk)[0] for headers in ({}, PAGE)] == [403, 200]
        deck = {"name": "deck.csv", "data": base64.b64encode(b"prefix,rate (EUR),increment\n33,0.1,1/1\n").decode()}
        answer = send(api, "POST", "/v1/partners", user | PAGE, {"partner": "beta", "prices": deck})
        assert answer[0] < 300, answer
        activity = alpha.request("GET", "/v1/activity")["activity"]
        assert {"trunks", "rates"} <= {each["subject"] for each in activity if each["actor"].startswith(name[:64])}
    finally:
        alpha.stop()
