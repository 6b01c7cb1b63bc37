"""Every platform's CDR can have an LRN and a post-dial delay."""

import json

import pytest

from ledgerd.cdr.platforms.parsed_calls import SourcePart
from ledgerd.cdr.ported_numbers import find_lrn
from tests.ledgerd.cdr.platforms.kit import ADAPTERS, FIXTURES
from tests.ledgerd.cdr.platforms.mapping.kit import small

CDRS = {
    "kamailio": ("kamailio-5.6.3-acc_json-cdr.jsonl", 0, ""),
    "kamailio-acc": ("kamailio-5.6.3-acc_json-transactions.jsonl", 0, ""),
    "opensips": ("opensips/events.jsonl", 0, "params"),
    "asterisk-json": ("asterisk/cdr.jsonl", 0, ""),
    "freeswitch": ("freeswitch/a-leg-plain-values.cdr.json", None, "variables"),
    "radius proxy": ("radius/accounting.jsonl", 0, ""),
    "radius gateway": ("radius/accounting.jsonl", 3, ""),
}
"""The file, the line, and the object that has the fields."""


def parse(platform, **fields):
    if platform == "mapped":
        return small(**fields)
    file, line, member = CDRS[platform]
    text = (FIXTURES / file).read_text()
    cdr = json.loads(text if line is None else text.splitlines()[line])
    (cdr[member] if member else cdr).update(fields)
    source = ADAPTERS[platform.split()[0]].parse(json.dumps(cdr).encode())
    return source.call if isinstance(source, SourcePart) else source


@pytest.mark.parametrize("platform", [*CDRS, "mapped"])
@pytest.mark.parametrize("name", ["lrn", "LRN", "Called-LRN", "dst_lrn", "routingNumber"])
@pytest.mark.parametrize("kind", [str, int])
def test_added_fields_are_read(platform, name, kind):
    call = parse(platform, **{"src_lrn": "2125550000", name: kind(7127759999), "pdd_ms": kind(1250)})
    assert (call.lrn, call.post_dial_ms) == ("7127759999", 1250)


@pytest.mark.parametrize("platform", ["kamailio", "opensips", "mapped"])
def test_invalid_added_fields_do_not_refuse_a_call(platform):
    call = parse(platform, lrn=[1], pdd_ms="soon")
    assert (call.lrn, call.post_dial_ms) == ("", None)


@pytest.mark.parametrize(("ringing", "media", "delay_ms"), [("900", "400", 400), ("900", "0", 900), ("0", "0", None)])
def test_freeswitch_has_the_delay_until_its_first_progress(ringing, media, delay_ms):
    assert parse("freeswitch", progressmsec=ringing, progress_mediamsec=media).post_dial_ms == delay_ms


@pytest.mark.parametrize(
    "variables",
    [
        {"sip_req_uri": "17122550100;npdi;rn=+17127759999@gw.test"},
        {"sip_req_uri": "17122550100@gw.test", "sip_req_params": "npdi;rn=+17127759999"},
        {"sip_req_uri": "17122550100@gw.test", "sip_h_X-LRN": "2125550000", "lrn": "7127759999"},
    ],
)
def test_freeswitch_has_the_lrn_in_several_variables(variables):
    assert find_lrn(parse("freeswitch", **variables), "+17122550100") == "+17127759999"
