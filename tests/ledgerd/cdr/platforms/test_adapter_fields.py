"""The fields of an adapter that tell the agent and the service how to treat its documents."""

import pytest

from ledgerd.cdr.platforms.registry import Adapters

ADAPTERS = Adapters({"mapped": {"pbx": {"preset": "freepbx"}}})


@pytest.mark.parametrize(
    ("field", "value", "names"),
    [
        ("depends_on_options", True, {"asterisk", "asterisk-json", "cucm-cdr", "radius", "mapped", "pbx"}),
        ("has_calls", False, {"rtpengine", "cucm-cmr", "vq-report", "rtcp-xr", "player", "cmcd"}),
        ("is_sent_by_devices", True, {"vq-report", "rtcp-xr", "player"}),
    ],
)
def test_adapters_that_need_special_treatment_say_so(field, value, names):
    assert names <= {name for name, adapter in ADAPTERS.by_name.items() if getattr(adapter, field) == value}
    assert getattr(ADAPTERS.by_name["kamailio"], field) != value
