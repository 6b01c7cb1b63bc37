"""However a call is cut, its numbered parts give its duration or a fault, and never another duration."""

import random
from collections import Counter
from itertools import accumulate, product

from ledgerd.cdr.rows.parts import AMBIGUOUS_DURATIONS, MISSING_PART, Part, read_parts

ANSWER_MS = 1_795_000_000_000


def cut(dice, *, is_cumulative, is_consecutive):
    """Return the duration of a call and its parts. The first may be shorter, as when a switch cuts at full hours."""
    interval = dice.choice((600, 1800, 3600))
    first = dice.choice((interval, dice.randrange(10, interval)))
    own = [1000 * seconds for seconds in (first, *[interval] * dice.randrange(4), dice.randrange(10, interval))]
    so_far = [*accumulate(own)]
    return so_far[-1], [
        Part(ANSWER_MS + (total - talk) * is_consecutive, total if is_cumulative else talk, n, has_more=n < len(own))
        for n, (talk, total) in enumerate(zip(own, so_far, strict=True), 1)
    ]


def test_shuffled_and_repeated_parts_give_the_whole_duration():
    dice, faults = random.Random(1), Counter()
    for is_cumulative, is_consecutive, _ in product((False, True), (False, True), range(300)):
        talk_ms, parts = cut(dice, is_cumulative=is_cumulative, is_consecutive=is_consecutive)
        missing = dice.choice(parts)
        # Unless a timer cut them, two consecutive records are each read as a duration from their own time.
        needs_statement = is_cumulative and is_consecutive and len(parts) == 2 and parts[0].talk_ms % 600_000 > 0
        parts += dice.choices(parts, k=dice.randrange(3))
        dice.shuffle(parts)
        stated = read_parts(parts, "cumulative" if is_cumulative else "incremental")
        assert (stated.answer_ms, stated.talk_ms, stated.fault) == (ANSWER_MS, talk_ms, "")
        unstated = read_parts(parts)
        assert unstated.fault or unstated.talk_ms == talk_ms or needs_statement
        faults[unstated.fault] += 1
        assert read_parts([part for part in parts if part != missing]).fault == MISSING_PART
    assert faults.keys() == {"", AMBIGUOUS_DURATIONS}
    assert faults[""] > 2 * faults[AMBIGUOUS_DURATIONS]
