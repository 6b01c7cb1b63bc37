"""``ledgerctl records --number``: the order in which a member's own calls are shown."""

from typing import Any

from ledgerd.cli.ctl.own_calls import sort_records


def found(setup_ms: int, *, call: int = 0, stream: int = 0) -> dict[str, Any]:
    """Return a record as a node finds it. call, stream: its MOS x 1000; 0: nobody rated it."""
    quality = {"method": "g107", "mean": {"mos_milli": call}} if call else None
    session = {"stream": {"quality": {"method": "summary_1", "mos_milli": stream}}} if stream else {}
    return {"record": {"setup_ms": setup_ms, "quality": quality, **session}}


def test_calls_are_shown_in_the_order_asked_for() -> None:
    """A file of old calls may be handed in late, so a vault has them in no order of time."""
    records = [found(2, call=4_200), found(5), found(1, call=3_100), found(4, stream=3_900)]
    times = {
        order: [one["record"]["setup_ms"] for one in sort_records(records, order)]
        for order in ("newest", "oldest", "worst")
    }
    assert times == {"newest": [5, 4, 2, 1], "oldest": [1, 2, 4, 5], "worst": [1, 4, 2]}
