"""Refusals in the log: the reason is there, and nothing that the sender wrote."""

import pytest
from structlog.testing import capture_logs

from ledger.errors import EncodingError, FieldError, LedgerError, RuleViolation, StoreFull
from ledgerd.base.runtime import logs
from ledgerd.base.runtime.logs import log_refusal, refusal_fields

NUMBER = "+442071838750"


@pytest.mark.parametrize(
    ("error", "expected"),
    [
        (
            FieldError("not a number", where="record.sip_code", expected="digits", actual=NUMBER),
            {"code": "field", "reason": "not a number", "field": "record.sip_code"},
        ),
        (
            RuleViolation("the end is before the start", rule="call-shape/times", where="end_ms", actual=1),
            {
                "code": "rule-violation",
                "reason": "the end is before the start",
                "field": "end_ms",
                "rule": "call-shape/times",
            },
        ),
        (FieldError("unknown field", where="alice"), {"code": "field", "reason": "unknown field"}),
        (
            FieldError("unknown parameter", where="x"),
            {"code": "field", "reason": "unknown parameter"},
        ),
        (FieldError("missing field", where=f"private.{NUMBER}"), {"code": "field", "reason": "missing field"}),
        (FieldError("missing field", where="x442071838750"), {"code": "field", "reason": "missing field"}),
        (
            EncodingError("not a question about calls: Invalid value 'sip:alice@alpha.example'", where="body"),
            {"code": "encoding", "reason": "not a question about calls", "field": "body"},
        ),
        (
            FieldError("the call ended before the chain's record window", where="record.end_ms"),
            {"code": "field", "reason": "the call ended before the chain's record window", "field": "record.end_ms"},
        ),
        (EncodingError("not a name 'alice', but b'bob'"), {"code": "encoding", "reason": "not a name"}),
        (EncodingError(f"no carrier serves {NUMBER}"), {"code": "encoding"}),
        (StoreFull("the disk is full", where="/var/lib/ledgerd"), {"code": "store-full", "reason": "the disk is full"}),
    ],
)
def test_logged_refusal_omits_the_submitted_values(error: LedgerError, expected: dict[str, str]) -> None:
    assert refusal_fields(error) == expected


@pytest.mark.parametrize("is_debugging", [True, False])
def test_refusals_are_logged_only_at_the_level_debug(is_debugging: bool, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(logs, "_debugging", is_debugging)
    with capture_logs() as events:
        log_refusal("api", "request refused", FieldError("missing field", where="record"))
    assert [(one["event"], one["log_level"], one["field"]) for one in events] == (
        [("request refused", "debug", "record")] if is_debugging else []
    )
