"""The options of a port for mirrored SIP traffic."""

import pytest

from ledger.errors import ConfigError
from ledgerd.agent.sources.hep_options import parse_hep_settings


@pytest.mark.parametrize("value", [["X-Ref", "X-Leg"], "X-Ref, X-Leg"])
def test_correlation_headers_are_a_list_or_a_string(value: object) -> None:
    settings = parse_hep_settings("border", {"hep": "127.0.0.1:9060", "correlation_headers": value})
    assert settings.correlation_headers == ("X-Ref", "X-Leg")


@pytest.mark.parametrize("value", ["X-Ref:", [""], [7], 7])
def test_invalid_correlation_header_is_refused(value: object) -> None:
    with pytest.raises(ConfigError, match="invalid header name"):
        parse_hep_settings("border", {"hep": "127.0.0.1:9060", "correlation_headers": value})
