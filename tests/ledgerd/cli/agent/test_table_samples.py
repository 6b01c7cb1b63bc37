"""The preview of a database table shows the calls that its first run records."""

import json

import pytest

from ledger.util.time_units import DAY_MS
from ledgerd.agent.discovery.source import database_source
from ledgerd.cdr.files.database_cdrs import DatabasePreview, RowDocuments
from ledgerd.cdr.platforms.base import FoundDocument
from ledgerd.cdr.platforms.kamailio.adapter import KamailioAdapter
from ledgerd.cli.agent import call_samples
from ledgerd.cli.agent.check import trial_settings
from ledgerd.setup.config.options import load_agent_config


@pytest.mark.parametrize(
    ("ages_days", "query", "shown", "skipped"),
    [((36, 33, 36), "", ["33"], 2), ((36, 1), "&begin=start", ["36", "1"], 0), ((36,), "", ["36"], 1)],
)
def test_calls_before_the_first_day_are_left_out_with_a_note(monkeypatch, ages_days, query, shown, skipped):
    options = load_agent_config({}, {}, None)
    trial = trial_settings(options).accept_old_calls()

    def document(age_days):
        start_s = (trial.now_ms - age_days * DAY_MS) // 1000
        times = {"setup_time": f"{start_s}.000", "start_time": f"{start_s}.000", "end_time": f"{start_s + 30}.000"}
        parties = {"from": "sip:+442079460101@a.test", "to": "sip:+12125550142@b.test", "from_tag": "a", "to_tag": "b"}
        return FoundDocument(json.dumps(times | parties | {"call_id": str(age_days), "sip_code": "200"}).encode())

    rows = RowDocuments(KamailioAdapter(), list(map(document, ages_days)), [])
    monkeypatch.setattr(call_samples, "preview_database", lambda *_, **__: DatabasePreview("cdr", "Kamailio", [rows]))
    source = database_source("the database", f"postgresql://ledger@127.0.0.1/calls?table=cdr{query}", "")
    sample = call_samples.read_sample(source, options, "UTC", trial, 0)
    assert [call.private["call_id"] for call in sample.results] == shown
    assert [f"are skipped ({skipped} of" in note for note in sample.source.notes] == [True] * bool(skipped)
