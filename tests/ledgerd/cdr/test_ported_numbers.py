"""The LRN of a call is found at the right side, and can be read back from the recorded CDR."""

import json

import pytest

from ledgerd.cdr.platforms.parsed_calls import OutgoingSide, SourceCall
from ledgerd.cdr.ported_numbers import locate_lrn, read_lrn_at

DIALLED, TOLL_FREE, LRN = "+17122550100", "+18005550100", "+17127759999"


def stored_lrn(called, sent="", **fields):
    raw = json.dumps({"note": "\u00fc 712", "sent": sent, **fields}, ensure_ascii=False)
    outgoing = OutgoingSide(callee=sent) if sent else None
    call = SourceCall(call_id="a", platform="kamailio", raw=raw, outgoing=outgoing, **fields)
    position = locate_lrn(call, called.encode(), raw.encode())
    return None if position is None else read_lrn_at(raw.encode(), position)


@pytest.mark.parametrize(
    ("fields", "lrn"),
    [
        ({"lrn": "7127759999"}, LRN),
        ({"lrn": "+1 (712) 775-9999"}, LRN),
        ({"lrn": "tel:+17127759999"}, LRN),
        ({"request_uri": "tel:+17122550100;npdi;rn=+1-712-775-9999"}, LRN),
        ({"request_uri": "sip:7122550100;rn=7127759999;rn-context=+1@gw.test;user=phone"}, LRN),
        ({"request_uri": "sip:17122550100%3Brn%3D%2B17127759999@gw.test"}, LRN),
        ({"lrn": "7127759999", "request_uri": "sip:7122550100;rn=2125550000@gw.test"}, LRN),
        ({"lrn": "N/A", "request_uri": "sip:7122550100;rn=7127759999@gw.test"}, LRN),
        ({"lrn": "7127759999", "sent": "990117127759999"}, LRN),
        ({"callee": "sip:7122550100;rn=7127759999@gw.test", "request_uri": "sip:7122550100@gw.test"}, None),
        ({"lrn": "17122550100"}, None),
        ({"lrn": "0000000000"}, None),
        ({"lrn": "7127759999", "is_sensitive": True}, None),
        ({"lrn": "712775"}, ""),
        ({"lrn": "1.71278E+10"}, ""),
    ],
)
def test_spellings(fields, lrn):
    assert stored_lrn(DIALLED, **fields) == lrn


def test_the_lrn_of_a_translated_call_belongs_to_the_number_that_was_sent():
    fields = {"callee": TOLL_FREE, "sent": f"9901{DIALLED[1:]}", "lrn": LRN}
    assert (stored_lrn(TOLL_FREE, **fields), stored_lrn(DIALLED, **fields)) == (None, LRN)
