"""Define a custom rule and check two calls against it.

    python examples/own_rule.py

`ledgerctl rule try` tests a rule on a chain's calls, and `ledgerctl rule propose` puts it to a vote of the members:
see docs/operate/members.md, "Write a rule".
"""

from ledger.cdr import CallRecord, Leg, ReleasedBy, Service
from ledger.codec import ZERO32
from ledger.rules.ruleset import RuleSet, default_rule_set_pin
from ledger.state_entries import RuleEffect, WrittenRule

HOUR_MS = 3_600_000
START_MS = 1_800_000_000_000

rule = WrittenRule("four-hours", RuleEffect.REFUSE, f"answer_ms > 0 and end_ms - answer_ms > {4 * HOUR_MS}")
rules = RuleSet(default_rule_set_pin("lifecycle", version=2), carbon_basis="lifecycle", version=2, written=[rule])

for hours in (3, 5):
    times = (START_MS, START_MS + 5_000, START_MS + 5_000 + hours * HOUR_MS)  # set up, answered, ended
    call = (Service.VOICE, Leg.ORIGINATING, ZERO32, bytes(16), *times, 200, 16)
    record = CallRecord(1, *call, ReleasedBy.CALLER, 0, 0, 0, 0, 0, None, None, None)
    violation = rules.check_record(record)
    print(f"{hours} hours:", f"refused, {violation.message}" if violation else "valid")
