"""A file is only taken for a platform's if there is evidence for that."""

import json
from pathlib import Path

import pytest

from ledger.errors import ConfigError
from ledgerd.cli.agent.check import choose_adapter
from ledgerd.setup.config.options import load_agent_config

OPTIONS = load_agent_config({}, {}, None)
TIMES = "2026-11-24 10:00:00,2026-11-24 10:00:06,2026-11-24 10:01:06"


@pytest.mark.parametrize(
    "text",
    [
        f"id,caller,callee,start,answer,end\n1,+442079460101,+12125550142,{TIMES}\n",
        f"1,+442079460101,+12125550142,{TIMES}\n",
        f"1,+442079460101,+12125550142,{TIMES},60,0.01,0.01,EUR,7,8,9,10,11\n",
        f"id,caller,callee,start,answer,end,state,rate,cost\n1,+442079460101,+12125550142,{TIMES},busy,0.01,0.01\n",
        "2026-11-24 10:00:00,60,6,+442079460101,out,+12125550142\n",
    ],
)
def test_a_plain_table_is_not_taken_for_a_pbx(text: str) -> None:
    with pytest.raises(ConfigError, match="cannot detect the platform"):
        choose_adapter("", OPTIONS, text.encode())


def test_a_log_of_3cx_is_recognised() -> None:
    log = Path(__file__).parents[2] / "fixtures" / "mapped" / "3cx-cdr.log"
    assert choose_adapter("", OPTIONS, log.read_bytes())[0] == "3cx"


@pytest.mark.parametrize("ending", ["", "\n", "\r\n"])
def test_indented_json_is_recognised_with_or_without_a_last_line_break(ending: str) -> None:
    times = {"start_uepoch": "1795231127000000", "end_uepoch": "1795231189000000"}
    variables = {"uuid": "1", "sip_call_id": "one@example.com", "hangup_cause": "USER_BUSY", **times}
    text = json.dumps({"core-uuid": "0", "variables": variables}, indent=2) + ending
    assert choose_adapter("", OPTIONS, text.encode())[0] == "freeswitch"
