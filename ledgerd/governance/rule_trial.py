"""Tests proposed rules on recent records."""

from collections import Counter
from collections.abc import Iterator, Sequence
from dataclasses import dataclass, field
from enum import IntEnum
from typing import Any, Final, NamedTuple, Protocol

from ledger.block import BodyItem, is_void
from ledger.cdr import CallRecord, read_records
from ledger.codec import decode
from ledger.errors import StoreDamaged
from ledger.genesis import Parameters, RuleSetPin
from ledger.readable_json import from_readable
from ledger.rules.base import Violation
from ledger.rules.written_rule_compiler import (
    compile_written_rule,
    field_names,
    field_value,
    parse_rule,
)
from ledger.state.decision import Decision
from ledger.state.rule_set_cache import RuleInputs, compile_rules
from ledger.state_entries import WrittenRule
from ledger.transaction import Kind, Transaction
from ledgerd.audit.chain.raw_blocks import RawBlock
from ledgerd.governance.decisions import written_rules_of
from ledgerd.remote.api_client import Client
from ledgerd.remote.exported_chain import height_since, open_export

LISTED_MAX: Final = 1_000


@dataclass
class RuleTrial:
    """The result of testing rules: the records that they would have refused.

    Attributes:
        refused: the first LISTED_MAX of these records, each with the rule and the reason.
        by_rule: number of refused records of each rule.
        records_by_member, refused_by_member: number of tested and of refused records of each member.
    """

    first_height: int
    refused: list[dict[str, Any]] = field(default_factory=list)
    by_rule: Counter[str] = field(default_factory=Counter)
    records_by_member: Counter[str] = field(default_factory=Counter)
    refused_by_member: Counter[str] = field(default_factory=Counter)

    @property
    def records(self) -> int:
        """Return the number of tested records."""
        return self.records_by_member.total()

    def to_json(self) -> dict[str, Any]:
        """Return the result as JSON."""
        return {
            "first_height": self.first_height,
            "records": self.records,
            "refused": self.by_rule.total(),
            "by_rule": dict(sorted(self.by_rule.items())),
            "by_member": {
                member_id: {"records": records, "refused": self.refused_by_member[member_id]}
                for member_id, records in sorted(self.records_by_member.items())
            },
            "list": self.refused,
        }

    def to_lines(self, effect: str) -> list[str]:
        """Return the result as text; ``effect``: what the rules do to matching records, ``refused`` or ``flagged``."""
        total = self.by_rule.total()
        head = f"{self.records:,} records since height {self.first_height}; {total:,} would have been {effect}"
        rules = [f"  {count:>9,}  {rule}" for rule, count in self.by_rule.most_common()]
        members = [
            f"  {self.refused_by_member[member_id]:>9,}  of {records:,} from {member_id}"
            for member_id, records in sorted(self.records_by_member.items())
        ]
        listed = [f"{one['tx_id']}/{one['index']} {one['member_id']}: {one['message']}" for one in self.refused]
        return [head, *rules, *members, *listed, *(["..."] if total > len(listed) else [])]


class RecordRules(Protocol):
    """The methods of a set of rules that are needed to test records."""

    def are_all_valid(self, records: Sequence[CallRecord]) -> bool:
        """Return whether all records follow the rules."""

    def check_record(self, record: CallRecord) -> Violation | None:
        """Return the first rule that a record violates, with the reason; None if the record is valid."""


class WrittenRuleCheck:
    """Checks records against a single written rule.

    The message of a violation has the record's values of all fields that the rule uses.
    """

    def __init__(self, rule: WrittenRule) -> None:
        self._check = compile_written_rule(rule)
        self._fields = field_names(parse_rule(rule.text))

    def are_all_valid(self, records: Sequence[CallRecord]) -> bool:
        """Return whether all records follow the rule."""
        return self._check(records) is None

    def check_record(self, record: CallRecord) -> Violation | None:
        """Return how a record violates the rule, None if it does not."""
        found = self._check((record,))
        return found and found._replace(
            message=", ".join(f"{name} {_field_value(record, name)}" for name in self._fields)
        )


def _field_value(record: CallRecord, name: str) -> object:
    """Return the value of a record's field, with names for enumerations."""
    value = field_value(record, name)
    if value is None:
        return "missing"
    return value.name.lower() if isinstance(value, IntEnum) else value


def rules_after(decision: Decision, state: dict[str, Any]) -> RecordRules:
    """Return the rules that apply after a decision; ``state``: the node's answer to ``/v1/decisions``.

    Raises ConfigError if this release does not support them.
    """
    parameters = decision.parameters or from_readable(state["parameters"], Parameters)
    pin = decision.rules or from_readable(state["rules"], RuleSetPin)
    written = written_rules_of(state) if decision.written is None else decision.written
    return compile_rules(RuleInputs(pin, parameters.carbon_basis, decision.version, written))


def try_rules(client: Client, rules: RecordRules, age_ms: int) -> RuleTrial:
    """Check the records of the last ``age_ms`` milliseconds with proposed rules."""
    trial = RuleTrial(height_since(client, client.get("/v1/head")["final"]["time_ms"] - age_ms))
    with open_export(client, trial.first_height) as source:
        for block in source.blocks():
            for transaction in _counted_records(block):
                _check_records_of(trial, rules, transaction)
    return trial


class _CountedRecords(NamedTuple):
    """The records of a transaction that are no duplicates, by their index in it."""

    tx_id: str
    member_id: str
    records: dict[int, CallRecord]


def _counted_records(block: RawBlock) -> Iterator[_CountedRecords]:
    """Yield the records of each transaction of a block. Raises EncodingError or StoreDamaged."""
    for item, raw in zip(decode(block.body, list[BodyItem]), block.transactions, strict=False):
        if raw is None:
            raise StoreDamaged("the transaction is missing", where=f"height {block.height}", expected=item.tx_id)
        transaction = decode(raw, Transaction)
        if transaction.envelope.kind is Kind.RECORDS:
            records = enumerate(read_records(transaction.items))
            counted = {index: record for index, record in records if not is_void(item.void_bitmap, index)}
            yield _CountedRecords(item.tx_id.hex(), transaction.envelope.member_id, counted)


def _check_records_of(trial: RuleTrial, rules: RecordRules, transaction: _CountedRecords) -> None:
    trial.records_by_member[transaction.member_id] += len(transaction.records)
    if rules.are_all_valid([*transaction.records.values()]):
        return
    for index, record in transaction.records.items():
        violation = rules.check_record(record)
        if violation is None:
            continue
        trial.by_rule[violation.rule] += 1
        trial.refused_by_member[transaction.member_id] += 1
        if len(trial.refused) < LISTED_MAX:
            trial.refused.append(
                {
                    "tx_id": transaction.tx_id,
                    "index": index,
                    "member_id": transaction.member_id,
                    "rule": violation.rule,
                    "field": violation.field,
                    "message": violation.message,
                }
            )
