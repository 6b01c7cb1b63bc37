"""Waiting CDRs cost the same whatever their number, and none is lost."""

import json
from contextlib import closing

from ledgerd.agent.dead_letters.queue import DeadLetterQueue, dead_letter_event
from ledgerd.agent.dead_letters.waiting_cdrs import (
    REPEATED_SEARCHES_MAX,
    WAITING,
    Answers,
    OpenQuestion,
    WaitingCdrs,
)
from ledgerd.cdr.platforms.kamailio.adapter import KamailioAdapter

COUNT = 4 * REPEATED_SEARCHES_MAX


def waiting_letter(number):
    cdr = {"call_id": str(number), "from_tag": "f", "start_time": "1795250000", "end_time": "1795250060"}
    document = json.dumps(cdr | {"duration": "60", "sip_code": "200"}).encode()
    return dead_letter_event(document, stage="intake", reason=WAITING, time_ms=0, kind=1)


def test_each_review_searches_for_few_calls_and_all_get_their_turn_and_their_answer(tmp_path):
    searched = []
    recorded = set()
    with closing(DeadLetterQueue(tmp_path)) as letters:
        letters.add([waiting_letter(number) for number in range(COUNT)])
        waiting = WaitingCdrs(letters, Answers(tmp_path), {1: KamailioAdapter()})
        waiting.is_needless = lambda call: searched.append(call.call_id) or call.call_id in recorded
        waiting.review(0)
        assert (len(searched), waiting.open_questions) == (COUNT, [OpenQuestion("kamailio", "duration", COUNT)])

        recorded.add(str(COUNT - 1))
        for second in range(1, 5):
            searched.clear()
            waiting.review(1_000 * second)
            assert len(searched) == REPEATED_SEARCHES_MAX
        assert len(letters) == waiting.open_questions[0].cdrs == COUNT - 1

        Answers(tmp_path).add("kamailio", "duration", "talk")
        waiting.review(5_000)
        assert (len(letters.retries()), waiting.open_questions) == (COUNT - 1, [])
