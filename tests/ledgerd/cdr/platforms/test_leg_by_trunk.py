"""If a platform handles both directions, trunk names determine each call's leg."""

import pytest

from ledger.cdr import Leg
from ledger.errors import ConfigError
from ledgerd.cdr.platforms.asterisk.adapter import make_asterisk, make_asterisk_json
from ledgerd.cdr.platforms.cucm.adapter import make_cucm_cdr
from ledgerd.cdr.platforms.leg_by_trunk import TRUNKS_MAX, CarrierTrunks, parse_trunks
from tests.ledgerd.cdr.platforms.asterisk.kit import LINES, MASTER, calls
from tests.ledgerd.cdr.platforms.cucm.kit import CDR_ROWS


@pytest.mark.parametrize(
    ("came_by", "went_by", "expected"),
    [
        ("PJSIP/carrier-a-0000001a", "PJSIP/desk-0000001b", Leg.TERMINATING),
        ("pjsip/CARRIER-a-0000001a", "", Leg.TERMINATING),
        ("PJSIP/desk-0000001a", "DAHDI/i1/+4930901820-2", Leg.ORIGINATING),
        ("PJSIP/carrier-a-0000001a", "PJSIP/carrier-b-0000001b", Leg.TRANSIT),
        ("PJSIP/desk-0000001a", "PJSIP/my-carrier-b", None),
        ("", "", None),
    ],
)
def test_trunk_determines_the_side(came_by: str, went_by: str, expected: Leg | None) -> None:
    assert CarrierTrunks(["PJSIP/carrier-*", "DAHDI/i1/*"]).leg(came_by, went_by) is expected
    assert CarrierTrunks().leg(came_by, went_by) is None


def test_asterisk_and_cucm_derive_the_leg_from_configured_trunks() -> None:
    """Without the option, the agent's own ``leg`` applies to all calls."""
    trunks = {"trunks": ["PJSIP/carrier-b-*"]}
    assert [call.leg for call in calls(MASTER, make_asterisk(trunks))][:4] == [Leg.ORIGINATING, None, None, Leg(1)]
    assert [call.leg for call in calls(LINES, make_asterisk_json(trunks))] == [Leg.ORIGINATING, None]
    incoming = {"trunks": ["PJSIP/carrier-a-*"]}
    assert [call.leg for call in calls(MASTER, make_asterisk(incoming))][:2] == [Leg.TERMINATING, None]
    cucm = make_cucm_cdr({"trunks": ["sip_trunk3_*", "SIPTrunk-*"]})
    assert [cucm.parse(row).leg for row in CDR_ROWS[-3:]] == [None, Leg.TERMINATING, Leg.ORIGINATING]


@pytest.mark.parametrize("wrong", ["PJSIP/a", [""], [7], ["a"] * (TRUNKS_MAX + 1), 7])
def test_invalid_trunk_setting_is_refused(wrong: object) -> None:
    with pytest.raises(ConfigError, match=r"sources\.asterisk\.trunks"):
        parse_trunks({"trunks": wrong}, "asterisk")
