"""An import that is undone leaves nothing in the accounts, and its calls can be recorded again.

For a long run, set LEDGERD_HISTORIES to a range of seeds, such as 1-50.
"""

import json
import os
from collections import Counter
from datetime import timedelta
from decimal import Decimal
from random import Random

import pytest
from harness.reference_carrier.installation import add_partner, read_balances
from harness.reference_carrier.model import Model
from harness.reference_carrier.partners import REGION, Shape, make_partners
from harness.reference_carrier.traffic import Traffic

from ledger.errors import StoreError
from ledgerd.carrier.backoffice.imports import undoing
from tests.integration.carrier.backoffice.imports.sources_kit import carrier, export, list_sources, undo
from tests.integration.legs.kit import DAY, amounts_of, make_calls
from tests.integration.service.test_mixed_sources import (
    TODAY,
    Flaws,
    Layout,
    declare_formats,
    discard_doubts,
    tech_prefixes,
)
from tests.integration.service.virtual_kit import virtual_carrier
from tests.integration.service.whole_way_kit import RefusedError, until

FIRST_SEED, _, LAST_SEED = os.environ.get("LEDGERD_HISTORIES", "1").partition("-")
CALLS = make_calls(40)[10:]
UTC = {"timezone": "UTC"}


@pytest.mark.parametrize("seed", range(int(FIRST_SEED), int(LAST_SEED or FIRST_SEED) + 1))
def test_a_flawed_export_that_is_undone_and_read_again_gives_the_model(tmp_path, seed):
    draw = Random(seed)
    shape = Shape(today=TODAY, seed=seed, partners=4, with_ledgerd=0, days=5, prefixes=400, us_rows=60)
    partners = make_partners(shape)
    traffic, prefixes = Traffic(shape, partners), tech_prefixes(partners)
    calls = [call for call in traffic.history(500)[100:400] if not call.called.startswith(prefixes)]
    layout, flaws = Layout.draw(draw), Flaws.draw(draw)._replace(shift_s=3_600 * draw.choice([-5, 0, 1, 2]))
    wrong, right = layout.write(map(flaws.apply, calls[:200])), layout.write(calls[:200])
    with virtual_carrier(tmp_path, agent_config=f'region = "{REGION}"\n') as alpha:
        for partner in partners:
            add_partner(alpha.request, shape, partner)
        declare_formats(alpha, partners)
        for source in draw.sample([wrong, calls[100::2], calls[101::2]], 3):
            if source is wrong:
                file_id = alpha.import_file(wrong, choices=UTC | {"strip_prefix": prefixes})["file_id"]
            else:
                alpha.post_cdrs(traffic.arrivals(source))
            alpha.wait_until_idle()
        if draw.random() < 0.5:
            discard_doubts(alpha)
        assert undo(alpha, file_id)["unfound"] == 0
        alpha.import_file(right, choices=UTC | {"strip_prefix": prefixes})
        alpha.wait_until_idle()
        discard_doubts(alpha)
        alpha.wait_until_idle()
        model = Model(calls)
        assert [read_balances(alpha.request, each) for each in partners] == list(map(model.balances, partners))
        assert alpha.request("GET", "/v1/reconciliation")["items"] == []
        counts = Counter()
        for side in ("customer", "supplier"):
            for group in alpha.request("GET", f"/v1/traffic?first_day={shape.first_day}&by={side}")["groups"]:
                counts.update({(group["key"][side], name): group[name] for name in ("attempts", "answered")})
        for name in ("attempts", "answered"):
            assert [counts[each.name, name] for each in partners] == [getattr(model, name)[each] for each in partners]
        alpha.audit()


def test_live_calls_that_an_undone_import_suppressed_stop_the_closing_until_they_are_sent_again(tmp_path):
    with carrier(tmp_path) as alpha:
        file_id = alpha.import_file(export(CALLS), choices=UTC)["file_id"]
        alpha.deliver(CALLS[20:], "live")
        assert undo(alpha, file_id)["withdrawn"] == 60
        (question,) = list_sources(alpha)["questions"]
        assert (question["kind"], question["size"]["calls"]) == ("dropped_copies", 10)
        with pytest.raises(RefusedError, match="undone"):
            alpha.close_day()
        with pytest.raises(RefusedError, match="already undone"):
            undo(alpha, file_id)
        alpha.deliver(CALLS[20:], "live")
        assert alpha.close_day() == amounts_of(CALLS[20:])


def test_a_closed_period_gets_an_adjustment_for_the_calls_that_only_the_file_had(tmp_path):
    with carrier(tmp_path) as alpha:
        alpha.deliver(CALLS[:10], "live")
        file_id = alpha.import_file("".join(json.dumps(call.cdr()) + "\n" for call in CALLS), "cdrs.json")["file_id"]
        alpha.wait_until_idle()
        assert alpha.close_day() == amounts_of(CALLS)
        undo(alpha, file_id)
        account, following = "/chains/beta-own/v1/settlement", DAY + timedelta(1)
        closing = {"partner": "beta", "period": str(following), "step": "send"}
        until(lambda: alpha.request("POST", f"{account}/balances", closing))
        payments = [alpha.request("GET", f"{account}/statements/beta/{day}")["payments"] for day in (DAY, following)]
        assert [(payment["pays"], Decimal(payment["amount"])) for (payment,) in payments] == [
            ("beta", amounts_of(CALLS)["beta"]),
            ("alpha", amounts_of(CALLS[10:])["beta"]),
        ]
        alpha.audit()


@pytest.mark.parametrize("step", ["_end_moves", "withdraw_records", "_retry_voided"])
def test_an_undo_that_is_cut_off_stops_the_closing_and_continues_after_a_restart(tmp_path, monkeypatch, step):
    real = getattr(undoing, step)

    def fail_after(*arguments, **options):
        real(*arguments, **options)
        raise StoreError("the disk is full")

    with carrier(tmp_path) as alpha:
        file_id = alpha.import_file(export(CALLS), choices={"timezone": "Asia/Dubai"})["file_id"]
        alpha.deliver(CALLS[20:], "live")
        with monkeypatch.context() as patch:
            patch.setattr(undoing, step, fail_after)
            alpha.request("POST", f"/v1/sources/files/{file_id}/undo", {"reason": "Wrong time zone"})
            alpha.advance(20)
            with pytest.raises(RefusedError, match="undo"):
                alpha.close_day()
            alpha.stop()
        alpha.restart()
        alpha.wait_until_idle()
        assert [file["state"] for file in list_sources(alpha)["files"]] == ["undone"]
        alpha.deliver(CALLS, "file")
        assert alpha.close_day() == amounts_of(CALLS)


def count_dropped_copies(alpha):
    return sum(each["size"]["calls"] for each in list_sources(alpha)["questions"] if each["kind"] == "dropped_copies")


@pytest.mark.parametrize("is_second_undone", [False, True])
def test_the_calls_that_a_corrected_copy_had_as_duplicates_stay_and_belong_to_it(tmp_path, is_second_undone):
    bad = [call._replace(called="+442079460999", setup_s=call.setup_s + 400) for call in CALLS[25:]]
    with carrier(tmp_path) as alpha:
        first, second = (
            alpha.import_file(export([*CALLS[:25], *rest]), name, choices=UTC)["file_id"]
            for name, rest in (("bad.csv", bad), ("good.csv", CALLS[25:]))
        )
        alpha.deliver(CALLS[:5], "live")
        assert undo(alpha, first)["withdrawn"] == 2 * len(bad)
        assert count_dropped_copies(alpha) == 0
        if is_second_undone:
            assert undo(alpha, second)["withdrawn"] == 2 * len(CALLS)
            assert count_dropped_copies(alpha) == 5
        alpha.import_file(export(CALLS), "good.csv", choices=UTC)
        alpha.wait_until_idle()
        assert alpha.close_day() == amounts_of(CALLS)
        alpha.audit()
