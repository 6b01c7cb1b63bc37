"""Only a difference that can change a bill is logged as a billing difference."""

from contextlib import closing

from structlog.testing import capture_logs

from tests.ledgerd.carrier.billing.postings.kit import start_with
from tests.ledgerd.carrier.settlement.carriers_kit import Carriers, Cdr, at


def test_an_unanswered_attempt_is_not_logged(tmp_path):
    with capture_logs() as lines, closing(Carriers(tmp_path, at(34))) as pair:
        start_with(pair, cycle="day")
        for call_id, day, seconds in (("attempt", 1, 0), ("attempt", 1, 0), ("call", 2, 60)):
            pair.alpha.record(Cdr(call_id, at(day), seconds, is_incoming=False, is_answered=seconds > 0))
        pair.sync()
    logged = [line for line in lines if line["event"] == "billing difference found"]
    assert [(line.get("seconds_ours"), line.get("seconds_theirs")) for line in logged] == [("60", None), (None, "60")]
