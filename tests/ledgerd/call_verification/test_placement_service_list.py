"""Which service keeps the signatures of calls to which numbers: the format of RFC 9888, 4."""

import json

import pytest

from ledger.errors import ConfigError
from ledgerd.call_verification.placement_service_list import read_placement_service_list

CPS, OTHER, ALL = "https://cps.example.com", "https://other.example/a", "https://all.example"


def test_each_number_has_the_service_of_the_narrowest_entry(tmp_path):
    path = tmp_path / "cps.json"
    entries = {"1-15714341000-99": CPS, "2-15714341007": f"{OTHER}/", "1-15714340000-10000": ALL}
    path.write_text(json.dumps(entries))
    find = read_placement_service_list(path)
    expected = {1000: CPS, 1007: OTHER, 1098: CPS, 1099: ALL, 999: ALL, 9999: ALL}
    assert {last: find(f"1571434{last:04}") for last in expected} == expected
    for number in ("15714350000", "15714339999", "4930901820", "1", ""):
        assert find(number) is None


@pytest.mark.parametrize(
    "entries",
    [
        "[]",
        '{"0-1234": "https://a.example"}',
        '{"1-15714341000": "https://a.example"}',
        '{"1-15714341000-x": "https://a.example"}',
        '{"2-+15714341000": "https://a.example"}',
        '{"2-15714341000-2": "https://a.example"}',
        '{"2-": "https://a.example"}',
        '{"2-15714341000": "http://a.example"}',
        '{"2-15714341000": "https://"}',
    ],
)
def test_unusable_list_is_refused(tmp_path, entries):
    path = tmp_path / "cps.json"
    path.write_text(entries)
    with pytest.raises(ConfigError, match=str(path)):
        read_placement_service_list(path)
