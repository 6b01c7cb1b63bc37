"""A Master.csv with both legs bills each call once, whichever leg timed out and whenever the answer is given."""

from datetime import UTC, datetime
from itertools import product

import pytest

from tests.integration.carrier.backoffice.imports.sources_kit import carrier
from tests.integration.legs.kit import amounts_of, make_calls
from tests.integration.service.whole_way_kit import RefusedError

NORMAL = "NORMAL_CLEARING"
CASES = list(product(product((NORMAL, "MEDIA_TIMEOUT"), repeat=2), (1, -1)))
"""The causes of the caller's and the callee's leg, and the order of their rows."""
CALLS = make_calls(len(CASES))


def rows(call, causes, order):
    after_s = (0, 5, 5 + call.talk_s)
    times = ",".join(f"{datetime.fromtimestamp(int(call.setup_s) + each, UTC):%F %T}" for each in after_s)
    start = f"Desk,+3319900{call.serial:04},{call.called},default,{times},{call.talk_s + 5},{call.talk_s}"
    ids = f"a-{call.serial},b-{call.serial}", f"b-{call.serial},"
    return "".join([f"{start},{cause},{own},,PCMA,PCMA\n" for cause, own in zip(causes, ids, strict=True)][::order])


@pytest.mark.parametrize(("answer", "is_early"), [("full", False), ("last-sign", False), ("last-sign", True)])
def test_the_legs_of_a_call_wait_together(tmp_path, answer, is_early):
    master = tmp_path / "Master.csv"
    config = (
        '[sources.mapped.switch]\npreset = "freeswitch-csv"\ntimezone = "UTC"\n'
        f'[watch.switch]\nsource = "switch"\nfollow = "{master}"\n'
    )
    with carrier(tmp_path, config, without_trunk="gamma") as alpha:

        def settle():
            alpha.advance(30)
            alpha.wait_until_idle()

        alpha.command("trunks", "add", "gamma", "outgoing:context=default")
        alpha.command("trunks", "add", "alpha", "incoming:caller_id_name=Desk")
        if is_early:
            alpha.command("sources", "answer", "freeswitch", answer)
        master.write_text("".join(rows(call, *case) for call, case in zip(CALLS, CASES, strict=True)))
        settle()
        if not is_early:
            with pytest.raises(RefusedError, match="waiting for an answer: a timer ended the call"):
                alpha.close_day("gamma")
            alpha.command("sources", "answer", "freeswitch", answer)
            settle()
        # A call that ends at its answer costs the first increment.
        billed = [
            call if answer == "full" or set(causes) == {NORMAL} else call._replace(talk_s=1)
            for call, (causes, _) in zip(CALLS, CASES, strict=True)
        ]
        assert alpha.close_day("gamma")["gamma"] == amounts_of(billed)["gamma"]
        assert "no dead letters" in alpha.command("dead", "list")
