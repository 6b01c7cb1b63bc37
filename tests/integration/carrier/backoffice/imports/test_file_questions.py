"""The record numbers in the files of a source show missing rows."""

import pytest

from tests.integration.carrier.backoffice.imports.sources_kit import HEADER, carrier
from tests.integration.carrier.backoffice.imports.test_calls_in_doubt import (
    CALLS,
    IN_UTC,
    confirm,
    put,
    wait_for_rows,
    watch_exports,
)
from tests.integration.legs.kit import amounts_of
from tests.integration.service.whole_way_kit import RefusedError


def numbered(calls):
    return f"cdr_id,{HEADER}" + "".join(f"{7_000 + call.serial},{call.row()}" for call in calls)


@pytest.mark.parametrize("way", ["import", "watch"])
def test_missing_record_numbers_stop_the_closing_until_their_rows_arrive(tmp_path, way):
    inbox, config = watch_exports(tmp_path)

    def deliver(calls, total):
        if way == "import":
            alpha.import_file(numbered(calls), choices=IN_UTC)
        else:
            put(inbox / f"calls{total}.csv", numbered(calls))
        return wait_for_rows(alpha, total)["questions"]

    with carrier(tmp_path, config) as alpha:
        (question,) = deliver([*CALLS[:5], *CALLS[6:14]], 13)
        assert "lacks 1 number, so rows seem to be missing. The first gap is between 7004 and 7006" in question["text"]
        deliver(CALLS[16:], 17)
        with pytest.raises(RefusedError, match=r"estimated 3 calls .* record numbers are missing .* worth about"):
            alpha.close_day()
        assert deliver([CALLS[5], *CALLS[14:16]], 20) == []
        assert alpha.close_day() == amounts_of(CALLS)


def test_one_confirmation_ends_the_questions_about_a_shared_counter(tmp_path):
    first, second = [*CALLS[:5], *CALLS[6:14]], [*CALLS[15:17], *CALLS[18:]]
    with carrier(tmp_path) as alpha:
        alpha.import_file(numbered(first), choices=IN_UTC)
        wait_for_rows(alpha, 13)
        confirm(alpha)
        alpha.import_file(numbered(second), choices=IN_UTC)
        assert wait_for_rows(alpha, 17)["questions"] == []
        assert alpha.close_day() == amounts_of(first + second)
