"""A CDR names its switch by the best field that it has, but never by a telephone number."""

import json

from ledgerd.carrier.routed_calls.held_calls import RoutedCall
from ledgerd.carrier.sources.switch_names import SWITCHES_MAX, SwitchNames
from ledgerd.intake.cdr.platforms.parsed_calls import SourceCall


def names_in(*cdrs):
    calls = [RoutedCall([], 0, 0, call=SourceCall(call_id="a", raw=json.dumps(cdr), platform="any")) for cdr in cdrs]
    return {name: len(own) for name, own in SwitchNames().split(calls).items()}


def test_a_radius_client_without_an_identifier_is_named_by_its_address():
    named = {"NAS-IP-Address": "192.0.2.1", "NAS-Identifier": "sbc1"}
    assert names_in(named, {"NAS-IP-Address": "192.0.2.2"}, {}) == {"sbc1": 1, "192.0.2.2": 1, "": 1}


def test_numbers_and_the_hosts_of_partners_name_no_switch():
    assert names_in({"host": "442079460123"}, {"dst_host": "example.com"}) == {"": 2}


def test_the_number_of_switches_is_limited():
    assert names_in(*({"node_id": number} for number in range(SWITCHES_MAX + 5)))[""] == 5
