"""What causes and responses say of how a call ended."""

import pytest

from ledger.cdr import ReleasedBy
from ledgerd.cdr.platforms.hangup_causes import (
    SIP_OF_Q850,
    parse_reason_header,
    parse_sip_status,
    released_by_code,
    sip_of_cause,
)


@pytest.mark.parametrize(
    ("reason", "cause"),
    [
        ('Q.850;cause=16;text="Normal call clearing"', 16),
        ("q.850 ; cause = 17", 17),
        ('Q850;cause="31"', 31),
        ('SIP;cause=480;text="x", Q.850;cause=19', 19),
        ("SIP;cause=487", 0),
        ("Q.850;cause=128", 0),
        ("Q.850;cause=1600", 0),
        ("Q.850", 0),
        ("", 0),
    ],
)
def test_q850_cause_is_extracted_from_the_reason_header(reason, cause):
    assert parse_reason_header(reason) == cause


@pytest.mark.parametrize(
    ("code", "who"),
    [
        (487, ReleasedBy.CALLER),
        (480, ReleasedBy.CALLEE),
        (486, ReleasedBy.CALLEE),
        (600, ReleasedBy.CALLEE),
        (603, ReleasedBy.CALLEE),
        (607, ReleasedBy.CALLEE),
        (608, ReleasedBy.NETWORK),
        (428, ReleasedBy.NETWORK),
        (404, ReleasedBy.NETWORK),
        (503, ReleasedBy.NETWORK),
        (0, ReleasedBy.UNKNOWN),
    ],
)
def test_sip_failure_code_determines_the_releasing_party(code, who):
    assert released_by_code(code) is who


def test_every_q850_cause_maps_to_a_sip_failure_code():
    """What RFC 3398 does not name is a server's failure."""
    assert {400 <= sip_of_cause(cause) <= 606 for cause in range(1, 128)} == {True}
    assert [sip_of_cause(cause) for cause in (99, 25, 44, 54, 69)] == [500, 483, 503, 403, 501]
    assert 16 not in SIP_OF_Q850


@pytest.mark.parametrize(
    ("text", "status"),
    [
        ("486", "486"),
        ("486 Busy Here", "486"),
        ("SIP/2.0 200 OK", "200"),
        (" sip:404 ", "404"),
        ("99", ""),
        ("Busy", ""),
    ],
)
def test_status_code_is_extracted_from_a_sip_response(text, status):
    assert parse_sip_status(text) == status
