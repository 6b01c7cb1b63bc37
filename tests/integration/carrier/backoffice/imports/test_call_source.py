"""A recorded call names the file or the platform that it came from."""

from tests.integration.legs.kit import DAY, Carrier, make_calls
from tests.integration.service.virtual_kit import virtual_carrier


def test_each_side_of_a_call_names_its_file_or_platform(tmp_path):
    with virtual_carrier(tmp_path, kind=Carrier) as alpha:
        alpha.add_partners()
        live, imported = make_calls(2)
        alpha.deliver([live], "live")
        alpha.deliver([imported], "import")
        (file,) = alpha.request("GET", "/v1/sources")["files"]
        calls = alpha.request("GET", f"/v1/traffic/calls?first_day={DAY}&last_day={DAY}")["calls"]
        origins = []
        for call in sorted(calls, key=lambda call: call["start_ms"]):
            for side in (call["customer"], call["supplier"]):
                stored = alpha.request("GET", f"/chains/{side['chain']}/v1/records/{side['record']}")
                query = f"partner={side['partner']}&setup_ms={stored['record']['setup_ms']}"
                origins.append(alpha.request("GET", f"/v1/sources/records/{stored['record_key']}?{query}")["origins"])
        from_file = [{"source": file["source"], "file": file["name"]}]
        assert origins == [[{"source": "kamailio", "file": ""}]] * 2 + [from_file] * 2
        assert alpha.request("GET", f"/v1/sources/records/{'0' * 32}?partner=beta&setup_ms=1")["origins"] == []
