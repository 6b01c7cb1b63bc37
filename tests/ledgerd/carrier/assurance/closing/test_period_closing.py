"""Closing the period with a partner that runs ledgerd sends statements, and signs none of the partner's."""

from contextlib import closing
from datetime import date
from pathlib import Path

import pytest

from ledgerd.carrier.assurance.closing.period_closing import REVIEWS_MAX, ClosingReport, ClosingRequest, _ChainCloser
from ledgerd.carrier.billing.books.books import CarrierBooks
from ledgerd.carrier.billing.statements.account_state import NOT_SYNCED
from ledgerd.carrier.installation.directory import Carrier, CarrierSettings, Chain
from ledgerd.carrier.service.account_api.page_service import PageService
from tests.ledgerd.carrier.billing.postings import steps
from tests.ledgerd.carrier.billing.postings.kit import start_with
from tests.ledgerd.carrier.settlement.carriers_kit import Carriers, at


def ignore_causes(*_):
    """Collecting causes takes a running service."""


@pytest.mark.slow
def test_statement_is_sent_once_and_a_received_one_is_listed(tmp_path):
    with closing(Carriers(tmp_path, at(34))) as pair:
        start_with(pair, cycle="day")
        for day in (1, 2, 3):
            pair.call(f"call-{day}", at(day), 60 * day)
        steps.send(pair, pair.beta, "2027-01-01")

        def close(*, is_preview=False):
            steps.sync(pair)
            report, height = ClosingReport([], []), len(pair.chain.blocks)
            pages = PageService(pair.alpha.tables, pair.alpha.client, tmp_path)
            chain = Chain(Carrier(Path(), CarrierSettings(name="alpha")), "beta")
            request = ClosingRequest(date(2027, 1, 2), is_preview=is_preview)
            _ChainCloser(chain, pages, request, "ann", ignore_causes).add_to(
                report, removed=set(), books=CarrierBooks()
            )
            assert report.periods[0].obstacles == ["the partner's statement awaits your approval"]
            return [period.state for period in report.periods], len(pair.chain.blocks) > height

        assert close(is_preview=True) == (["blocked", "ready"], False)
        assert close() == (["blocked", "sent"], True)
        assert close() == (["blocked", "sent"], False)
        assert steps.agree(pair, pair.beta, "2027-01-02") == "alpha pays beta 2.00 EUR."


@pytest.mark.slow
def test_the_preview_bills_a_late_call_once_as_the_closing_does(tmp_path):
    with closing(Carriers(tmp_path, at(34))) as pair:
        start_with(pair, cycle="day")
        for day in (1, 2, 3):
            pair.call(f"call-{day}", at(day), 60 * day)
        steps.send(pair, pair.alpha, "2027-01-01")
        steps.agree(pair, pair.beta, "2027-01-01")
        pair.call("late", at(1) + 600_000, 600)
        chain = Chain(Carrier(Path(), CarrierSettings(name="alpha")), "beta")
        for state in ("ready", "sent"):
            steps.sync(pair)
            report, pages = ClosingReport([], []), PageService(pair.alpha.tables, pair.alpha.client, tmp_path)
            request = ClosingRequest(date(2027, 1, 3), is_preview=state == "ready")
            _ChainCloser(chain, pages, request, "ann", ignore_causes).add_to(
                report, removed=set(), books=CarrierBooks()
            )
            outcomes = [(period.state, period.payments[0].amount) for period in report.periods]
            assert outcomes == [(state, "12.00"), ("blocked", "3.00")]


@pytest.mark.slow
@pytest.mark.parametrize(("late_reviews", "obstacles"), [(REVIEWS_MAX - 1, [[], []]), (99, [[NOT_SYNCED]] * 2)])
def test_a_closing_waits_once_for_accounts_that_are_behind(tmp_path, monkeypatch, late_reviews, obstacles):
    monkeypatch.setattr("ledgerd.carrier.billing.statements.account_views.VIEW_WAIT_S", 0)
    with closing(Carriers(tmp_path, at(34))) as pair:
        start_with(pair, cycle="day")
        for day in (1, 2):
            pair.call(f"call-{day}", at(day), 60)
        steps.sync(pair)
        steps.send(pair, pair.beta, "2027-01-01")
        asked = []

        class LatePages(PageService):
            def answer(self, request):
                asked.append(request.view)
                if len(asked) == late_reviews + 1:
                    steps.sync(pair)
                return super().answer(request)

        report, pages = ClosingReport([], []), LatePages(pair.alpha.tables, pair.alpha.client, tmp_path)
        chain = Chain(Carrier(Path(), CarrierSettings(name="alpha")), "beta")
        request = ClosingRequest(date(2027, 1, 2), is_preview=True)
        _ChainCloser(chain, pages, request, "ann", ignore_causes).add_to(report, removed=set(), books=CarrierBooks())
        assert [[text for text in period.obstacles if text == NOT_SYNCED] for period in report.periods] == obstacles
        assert asked == ["review"] * (REVIEWS_MAX + 1)
