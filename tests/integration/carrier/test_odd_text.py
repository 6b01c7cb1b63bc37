"""Text that has a meaning in SQL is only text to every filter and search of the service and its chains."""

from urllib.parse import quote, urlencode

import pytest

from tests.integration.carrier.backoffice.trunks.transit_kit import DAY, cdr, transit_carrier
from tests.integration.route_roles import fill

PLAIN = "zzzz"
MIXED = "z'z\"z\0z%z_z{z}?$1 --\N{GRINNING FACE}\\"
APART = ("%", "_", "z\0z", "z' OR ''='", MIXED.replace("\0", ""))
"""Alone, a wildcard would match everything, and no other character gets the text refused before it reaches a query."""
SEARCHES = ("/v1/traffic/search", "/v1/records/find")
"""These take their filters in a body, which keeps telephone numbers out of logs."""
PERIODS = ("period", "first_day")
CALLED = "+442079460001"
USUAL = {
    "first_day": DAY, "last_day": DAY, "period": DAY[:7], "month": DAY[:7], "partner": "beta", "member": "alpha",
    "number": CALLED, "caller": CALLED, "callee": CALLED, "rule": "has(mos)", "reason": "other",
}  # fmt: skip
"""Values for the other parameters, with which the odd one reaches a query."""


@pytest.fixture(scope="module")
def alpha(tmp_path_factory):
    """A service with priced calls from beta to gamma."""
    with transit_carrier(tmp_path_factory.mktemp("odd")) as carrier:
        for name, address in (("beta", "10.0.1.1"), ("gamma", "10.0.1.2")):
            carrier.request("PUT", f"/v1/declared-trunks/{name}", {"partner": name, "address": [address]})
        carrier.advance(3)
        carrier.post_cdrs([cdr(number, 60, src_ip="10.0.1.1", dst_ip="10.0.1.2") for number in (1, 2)])
        carrier.wait_until_idle()
        assert carrier.request("GET", f"/v1/traffic?first_day={DAY}&customer=beta&by=supplier")["groups"]
        yield carrier


def filters_of(document):
    """Yield the method, path and required parameters of a route, with each of its filters that takes text."""
    for path, operations in document["paths"].items():
        parameters = [each for each in operations.get("get", {}).get("parameters", ()) if each["in"] == "query"]
        required = {each["name"] for each in parameters if each["required"] or each["name"] in PERIODS}
        for parameter in parameters:
            if parameter["schema"].get("type") not in {"integer", "boolean"}:
                yield "GET", path, required, parameter["name"]
        if path in SEARCHES:
            reference = operations["post"]["requestBody"]["content"]["application/json"]["schema"]["$ref"]
            schema = document["components"]["schemas"][reference.rpartition("/")[2]]
            yield from (("POST", path, schema.get("required", ()), name) for name in schema["properties"])


def count_items(value):
    """Return the number of items in all lists of a JSON value, or the lines of a text."""
    if isinstance(value, dict):
        return sum(map(count_items, value.values()))
    if isinstance(value, list):
        return len(value) + sum(map(count_items, value))
    return value.count("\n") if isinstance(value, str) else 0


@pytest.mark.parametrize("base", ["", "/chains/beta-own"], ids=["service", "chain"])
@pytest.mark.parametrize("texts", [[MIXED], APART], ids=["mixed", "apart"])
def test_odd_text_is_refused_or_finds_as_little_as_any_unknown_text(alpha, base, texts):
    def ask(method, path, values):
        path = base + fill(path.replace("{period}", DAY[:7]).replace("{chain}", "beta-own"))
        body, query = (values, "") if method == "POST" else (None, urlencode(values, quote_via=quote))
        try:
            status, answer = alpha._http.request(method, f"{path}?{query}", body)
        except UnicodeDecodeError:
            return 200, 0  # a PDF file or a workbook
        return status, count_items(answer)

    wrong, answered = [], 0
    for method, path, required, name in filters_of(alpha.request("GET", f"{base}/openapi.json")):
        others = {other: USUAL.get(other, PLAIN) for other in required}
        expected = ask(method, path, others | {name: PLAIN})
        answered += expected[0] == 200
        for text in texts:
            status, items = ask(method, path, others | {name: text})
            is_refused = status in {400, 404, 409, 422}
            if status == 500 or not (is_refused or (status, items) == expected):
                wrong.append((path, name, text, (status, items), expected))
    assert wrong == []
    assert answered >= 15
