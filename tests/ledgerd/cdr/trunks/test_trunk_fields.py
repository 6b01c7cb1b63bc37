"""Telephone numbers are not listed as trunks."""

import json

from ledgerd.cdr.trunks.assigned import Trunk, trunks_of_cdr
from ledgerd.cdr.trunks.trunk_fields import without_numbers


def test_fields_that_are_named_as_numbers_or_amounts_name_no_trunk():
    numbers = ["calleetogatewaye164", "Gateway ANI", "trunk_dnis", "Carrier Called Number", "trunk_caller_id"]
    numbers += ["source_carrier_cost", "Carrier Rate"]
    trunks = ["calleegatewayid", "callergatewayid", "Trunk number", "Carrier company", "client_trunk"]
    fields = [trunk.field for trunk in trunks_of_cdr("", json.dumps(dict.fromkeys(numbers + trunks, "17")))]
    assert fields == trunks


def test_local_channels_of_one_context_are_one_trunk_whatever_they_dial():
    rows = [json.dumps({"dstchannel": f"Local/+1202555014{n}@out-0000000{n};1"}) for n in range(3)]
    assert {trunk.value for row in rows for trunk in trunks_of_cdr("", row)} == {"Local/*@out-*"}


def test_numbers_in_other_fields_are_hidden():
    public = [Trunk("address", "192.0.2.1"), Trunk("trunk", "000200"), Trunk("channel", "PJSIP/beta-*")]
    accounts = [Trunk("gateway", "4930901820"), Trunk("channel", "Local/00442079460100@out-*")]
    of_calls = [Trunk("to_gateway", f"102#44207946010{n}") for n in range(5)]
    trunks = [*public, *accounts, *of_calls, Trunk("callertogatewaye164", "12125550100")]
    assert without_numbers(trunks, may_see_numbers=False) == public
    assert without_numbers(trunks, may_see_numbers=True) == public + accounts


def test_the_mark_of_a_rejected_call_names_no_trunk():
    rejected = json.dumps({"sip_code": "404", "only_from_trunk": "1"})
    assert [trunk.value for trunk in trunks_of_cdr("192.0.2.1", rejected)] == ["192.0.2.1"]
