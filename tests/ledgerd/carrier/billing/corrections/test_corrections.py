"""A withdrawal keeps the duration of its call only where no partner reads it."""

from contextlib import closing

import pytest

from ledgerd.carrier.billing.corrections.corrections import ChangedRecord, send_changed_records
from ledgerd.carrier.billing.formats.account_parts import CorrectionKind
from tests.ledgerd.carrier.settlement.accounts_kit import InBooks, OnChain
from tests.ledgerd.carrier.settlement.carriers_kit import at


@pytest.mark.parametrize(("kind", "kept_ms"), [(OnChain, 0), (InBooks, 100_000)])
def test_only_a_journal_keeps_the_duration_of_a_withdrawn_call(tmp_path, kind, kept_ms):
    with closing(kind(tmp_path)) as account:
        log, place = account.alpha.client, account.call("a", at(1, 0), 100)[0]
        records = [ChangedRecord(place, at(1, 0), 100_000)]
        (view,) = send_changed_records(log, "beta", records, CorrectionKind.WITHDRAW, "wrong trunk", "ann")
        assert (view.kind, view.records, view.actor) == ("withdraw", [place], "ann")
        amendment = log.read_corrections("beta").amendments()[True, place]
        assert (amendment.talk_ms, amendment.moved_talk_ms) == (0, kept_ms)
