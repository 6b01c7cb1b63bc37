"""A client that follows the OpenAPI documents of ``ledgerd serve`` finds each route, with the right token."""

from tests.integration.service.virtual_kit import virtual_carrier

PATHS = ("/v1/head", "/v1/chains", "/healthz", "/livez", "/readyz", "/metrics", "/openapi.json")


def test_base_url_and_security_match_the_service(tmp_path):
    deck = tmp_path / "rates.csv"
    deck.write_text("prefix,destination,rate,currency\n44,United Kingdom,0.01,EUR\n")
    with virtual_carrier(tmp_path) as alpha:
        alpha.command("partner", "add", "beta", "--trunk", "203.0.113.0/24", "--their-prices", deck)
        alpha.wait_until_idle()
        for place in ("", "/chains/alpha-own", "/chains/beta-own"):
            document = alpha.request("GET", f"{place}/openapi.json")
            assert document["servers"] == [{"url": place or "/"}]
            for path in document["paths"].keys() & set(PATHS):
                needs_token = {} not in document["paths"][path]["get"].get("security", [{}])
                status, _ = alpha._http.request("GET", place + path, token="")
                assert status == (401 if needs_token else 200), (place, path)
