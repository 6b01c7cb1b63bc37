"""The field of a CDR that names its switch."""

import json

import pytest

from ledgerd.carrier.mediation.sources.switch_names import find_switch_name


@pytest.mark.parametrize(
    ("cdr", "name"),
    [({"NAS-Identifier": "sbc1"}, "sbc1"), ({"node_id": 7}, "7"), ({"dst_host": "example.com"}, ""), ({}, "")],
)
def test_only_a_field_about_the_switch_names_it(cdr, name):
    assert find_switch_name(json.dumps(cdr)) == name
