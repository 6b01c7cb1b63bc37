"""Two carriers with the real settlement client and service, on a chain in memory whose clock the test sets.

The chain applies the real rules of agreements, statements and disputes, and has a block for each transaction.
"""

import time
from collections.abc import Iterator, Sequence
from contextlib import contextmanager
from decimal import Decimal
from hashlib import sha256
from pathlib import Path
from types import SimpleNamespace
from typing import Any, NamedTuple
from urllib.parse import parse_qsl, urlsplit

import msgspec
import pytest

from consensus.election import founding_state
from ledger.block import EMPTY_TOTALS, BodyItem, Header, SealedHeader
from ledger.cdr import CallRecord, Leg, LinkedRecord
from ledger.codec import ZERO32, decode, encode
from ledger.crypto import PrivateKey
from ledger.partner_references import (
    ReferencedCall,
    caller_prefix,
    compute_reference_tokens,
    make_references,
    secret_on_day,
)
from ledger.readable_json import to_readable
from ledger.record_summary import record_keys
from ledger.state import agreements, disputes, statements
from ledger.state.governance_payloads import TransactionContext
from ledger.state_entries import DisputeRules, KeyEntry, KeyStatus, MemberEntry, OverdueOutcome
from ledger.transaction import Kind, Transaction, make_transaction, tx_id_of
from ledger.util.time_units import DAY_MS
from ledgerd.audit.chain.raw_blocks import RawBlock
from ledgerd.carrier.billing.accounts import follower
from ledgerd.carrier.billing.corrections import reassignment
from ledgerd.carrier.billing.formats.price_lists import PriceRow, price_list_digest
from ledgerd.carrier.billing.statements import final_records
from ledgerd.carrier.service.settlement_settings import SettleSettings, open_follower
from ledgerd.carrier.settlement.messages.agreement_terms import Rounding, Terms
from ledgerd.carrier.settlement.statements.shared_accounts import open_accounts
from ledgerd.carrier.upgrades.settlement_database import convert_database
from ledgerd.governance.governance import TransactionProgress, TransactionSubmitter
from ledgerd.rating.periods import parse_period_days
from ledgerd.records.partners.partner_references import PartnerReferences, parse_partners
from ledgerd.records.vault.call_destinations import find_destinations, parse_query
from ledgerd.records.vault.vault import RoutedRecords
from ledgerd.remote import ApiFault
from tests.ledger.ledger_samples import CHAIN_ID, GENESIS, GENESIS_MS, make_record

NAMES = ("alpha", "beta")
FIRST_DAY = parse_period_days("2027-01-01")[0]
WAIT_MS = 5_000
ARBITER = PrivateKey.from_seed(b"an arbiter")
RULES = DisputeRules(1, OverdueOutcome.DROPPED, ARBITER.public_key)
_KEYS = {name: PrivateKey.from_seed(name.encode()) for name in NAMES}
_RULES_OF_KINDS: dict[Kind, tuple[Any, Any]] = {
    Kind.MAILBOX: (agreements.Mailbox, agreements.apply_mailbox),
    Kind.LETTER: (agreements.EncryptedMessage, agreements.apply_message),
    Kind.AGREEMENT: (agreements.Agreement, agreements.apply_agreement),
    Kind.STATEMENT: (statements.StatementDigest, statements.apply_statement),
    Kind.DISPUTE: (disputes.DisputeStep, disputes.apply_step),
}


def at(day: int, seconds: float = 43_200) -> int:
    """Return a time on a day of January 2027, in UTC."""
    return (FIRST_DAY + day - 1) * DAY_MS + round(1000 * seconds)


def deck(rate: str, *prefixes: str) -> list[PriceRow]:
    """Return a rate deck with one price per minute, billed by the second."""
    units = int(Decimal(rate).scaleb(8))
    return [PriceRow(prefix, 0, None, units, 0, 1, 1, f"Zone {prefix}") for prefix in prefixes or ("44",)]


class Chain:
    """Answers what settlement asks of a node."""

    url = "memory"

    def __init__(self, now_ms: int) -> None:
        self.now_ms = now_ms
        self.blocks: list[RawBlock] = []
        self.times: list[int] = []
        self._rows: dict[str, list[dict[str, Any]]] = {"letters": [], "disputes": []}
        self._payloads: dict[str, Any] = {}
        members = {("member", name): MemberEntry(1) for name in NAMES}
        keys = {("key", key.key_id): KeyEntry(name, key.public_key, 7, KeyStatus.ACTIVE) for name, key in _KEYS.items()}
        self._state = founding_state(msgspec.structs.replace(GENESIS, version=3)).changed({**members, **keys})

    def submit_transaction(self, raw: bytes) -> None:
        transaction = decode(raw, Transaction)
        kind, sender, tx_id = transaction.envelope.kind, transaction.envelope.member_id, tx_id_of(transaction.envelope)
        self.now_ms += 1_000
        height = len(self.blocks) + 1
        if kind is not Kind.RECORDS:
            payload_type, apply = _RULES_OF_KINDS[kind]
            payload = self._payloads[tx_id.hex()] = decode(transaction.items[0], payload_type)
            if kind is Kind.STATEMENT:
                statements.check_statement(payload)
            self._state = apply(self._state, payload, TransactionContext(sender, tx_id, height, self.now_ms, CHAIN_ID))
            row = {"tx_id": tx_id.hex(), "height": height, "time_ms": self.now_ms, "sender": sender}
            if kind is Kind.LETTER:
                self._rows["letters"].append(row | {"addressee": payload.member_id})
            elif kind is Kind.DISPUTE:
                step = {"step": payload.step.name.lower(), "dispute_id": (payload.dispute_id or tx_id).hex()}
                document = payload.document and payload.document.hex()
                self._rows["disputes"].append(row | step | {"addressee": payload.member_id, "document": document})
        self._seal([BodyItem(tx_id, b"")], [raw])

    def heartbeat(self, after_ms: int = 1_000) -> None:
        """Add a block without transactions."""
        self.now_ms += after_ms
        self._seal([], [])

    def _seal(self, body: list[BodyItem], raws: list[bytes]) -> None:
        height = len(self.blocks) + 1
        slot, roots = (self.now_ms - GENESIS_MS) // 1_000, (ZERO32, EMPTY_TOTALS, ZERO32, ZERO32, ZERO32)
        header = SealedHeader(Header(3, CHAIN_ID, height, slot, ZERO32, bytes(20), ZERO32, 1, *roots), bytes(64), None)
        self.blocks.append(RawBlock(height, None, encode(header), encode(body), raws))
        self.times.append(self.now_ms)

    def get(self, url: str) -> Any:
        parts = urlsplit(url)
        match parts.path.split("/")[2:]:
            case ["head"]:
                return {"final": {"height": len(self.blocks), "time_ms": self.times[-1] if self.times else 0}}
            case ["members"]:
                return {"members": [{"member_id": name} for name in NAMES]}
            case ["blocks", height]:
                return {"time_ms": self.times[int(height) - 1]}
            case ["transactions", tx_id]:
                return {"payload": to_readable(self._payloads[tx_id])}
            case ["letters" | "disputes" as name]:
                rows = [row for row in self._rows[name] if row["height"] >= int(dict(parse_qsl(parts.query))["from"])]
                return {"letters": rows, "steps": rows, "is_more": False}
            case ["reconciliation"]:
                raise ApiFault("no such route", status=404)
            case ["keys"]:
                return {"keys": [{"roles": ["node"], "standing": "active"}]}
        kind, *names = dict(parse_qsl(parts.query))["key"].split("/")
        entries = self._state.members if kind == "member" else self._state.entries_of(kind)
        entry = entries.get(names[0] if len(names) == 1 else tuple(names))
        return {"value": to_readable(entry), "value_encoded": entry and encode(entry).hex()}

    def post(self, _path: str, _body: bytes, *, content_type: str) -> Any:
        raise ApiFault("no such route", status=404)

    def get_response(self, _path: str, *, bytes_max: int) -> tuple[int, bytes]:
        return 200, b"ok"[:bytes_max]


@contextmanager
def _open_export(chain: Chain, first_height: int) -> Iterator[SimpleNamespace]:
    yield SimpleNamespace(genesis=lambda: encode(GENESIS), blocks=lambda: chain.blocks[first_height - 1 :])


class _Submitter(TransactionSubmitter):
    def wait_until_final(self, *_: Any, **__: Any) -> TransactionProgress:
        return TransactionProgress("final", None)


class Cdr(NamedTuple):
    """A call as one carrier's switch reports it."""

    call_id: str
    start_ms: int
    seconds: int
    is_incoming: bool
    called: str = "+442071838750"
    caller: str = ""
    is_answered: bool = True


class Carrier:
    """A carrier with its agent and its settlement service."""

    def __init__(self, name: str, chain: Chain, folder: Path, secret: bytes = b"") -> None:
        self.name, self.partner = name, NAMES[name == NAMES[0]]
        self.chain, self.folder, self._secret = chain, folder, secret or name.encode().ljust(32)
        signer = _Submitter([chain], _KEYS[name], chain_id=CHAIN_ID, member_id=name)
        self.client = open_accounts(signer, signer, folder, self._secret)
        self.vault: dict[bytes, str] = {}
        self.call_ids: dict[bytes, str] = {}
        self.routes: dict[bytes, str] = {}
        self.agent = PartnerReferences((), ())
        self._start()

    def _start(self) -> None:
        settings = SettleSettings(self.client, self.folder, [self], WAIT_MS, convert_database=convert_database)
        self.service = open_follower(settings)
        self.tables = self.service.tables

    def restart(self, *, is_rebuilt: bool = False) -> None:
        """Restart the service, perhaps without its database."""
        self.tables.close()
        if is_rebuilt:
            (self.folder / "calls.duckdb").unlink()
        self.client = open_accounts(self.client.signer, self.client.signer, self.folder, self._secret)
        self._start()

    def restart_agent(self) -> None:
        """Have the agent read the present keys, and recognise the partner's trunk."""
        partners = parse_partners({self.partner: {"trunk": self.partner}})
        self.agent = PartnerReferences(partners, tuple(self.client.key_store.read_reference_keys()))

    def records_with_call_id(self, _call_id: bytes) -> None:
        return None

    def private_view(self, record_key: bytes) -> SimpleNamespace | None:
        if record_key not in self.vault:
            return None
        fields = {"callee": self.vault[record_key], "raw": f'{{"trunk": "{self.partner}"}}'}
        fields["call_id"] = self.call_ids.get(record_key, "")
        return SimpleNamespace(fields={name: SimpleNamespace(value=text.encode()) for name, text in fields.items()})

    def routed_records(self, record_keys: Sequence[bytes]) -> RoutedRecords:
        callees = {key: self.vault[key].encode() for key in record_keys if key in self.vault}
        return RoutedRecords(dict.fromkeys(callees, "") | self.routes, callees, {})

    def store_routes(self, routes: dict[bytes, str]) -> None:
        self.routes |= routes

    def post(self, _path: str, body: bytes, **_: str) -> Any:
        """Answer as the agent does."""
        return msgspec.to_builtins(find_destinations(self, self.agent, parse_query(body)))

    def record(self, *cdrs: Cdr, is_linked: bool = True) -> list[str]:
        """Put records on the chain, and return their places."""
        records = [self._make_record(cdr, is_linked) for cdr in cdrs]
        times = {"created_ms": self.chain.now_ms, "expires_ms": self.chain.now_ms + 1}
        signed = make_transaction(
            list(map(encode, records)), key=_KEYS[self.name], member_id=self.name, chain_id=CHAIN_ID, **times
        )
        self.chain.submit_transaction(encode(signed))
        return [f"{tx_id_of(signed.envelope).hex()}/{index}" for index in range(len(records))]

    def _make_record(self, cdr: Cdr, is_linked: bool) -> CallRecord:
        record = make_record(
            setup_ms=cdr.start_ms,
            answer_ms=cdr.start_ms if cdr.is_answered else 0,
            end_ms=cdr.start_ms + 1000 * cdr.seconds,
            leg=Leg.TERMINATING if cdr.is_incoming else Leg.ORIGINATING,
            call_commitment=sha256(f"{len(self.chain.blocks)} {cdr}".encode()).digest()[:16],
        )
        (record_key,) = record_keys(self.name, [record])
        self.vault[record_key], self.call_ids[record_key] = cdr.called, cdr.call_id
        if not is_linked:
            return record
        day = cdr.start_ms // DAY_MS
        key = secret_on_day(self.agent.links, self.partner, day).key_of(day)
        call = ReferencedCall(cdr.start_ms, cdr.call_id, cdr.called)
        tokens = compute_reference_tokens(
            key, [call._replace(origin=caller_prefix(cdr.caller)) if cdr.caller else call]
        )
        (link,) = make_references(key, [(record_key, cdr.start_ms)], tokens)
        return LinkedRecord(2, *msgspec.structs.astuple(record)[1:], link)


class Carriers:
    """The carriers ``alpha`` and ``beta``. Until ``close``, the clock of this process is that of their chain."""

    def __init__(self, folder: Path, now_ms: int) -> None:
        self.chain, self._patch = Chain(now_ms), pytest.MonkeyPatch()
        self._patch.setattr(time, "time_ns", lambda: self.chain.now_ms * 1_000_000)
        for module in (follower, reassignment, final_records):
            self._patch.setattr(module, "open_export", _open_export)
        self.both = [Carrier(name, self.chain, folder / name) for name in NAMES]
        self.alpha, self.beta = self.both

    def agree_terms(
        self,
        prices: Sequence[PriceRow],
        first_day: int,
        *,
        rules: DisputeRules = RULES,
        billing: Any = None,
        **more: Any,
    ) -> None:
        """Make an agreement with the same prices in both directions. Alpha runs no command after its offer."""
        salt = sha256(str(self.chain.now_ms).encode()).digest()
        terms = Terms(1, salt, "EUR", [price_list_digest(prices)] * 2, 2_000, 300_000, 4, 2, Rounding.HALF_UP, 30)
        terms, stated = msgspec.structs.replace(terms, **more), {} if billing is None else {"billing": billing}
        self.beta.client.publish_mailbox_key()
        offer = self.alpha.client.offer_agreement(
            "beta", terms, [(prices, None)], first_day=first_day, days=1, disputes=rules, **stated
        )
        self.beta.client.accept_offer("alpha", offer.terms.hex())

    def start(self, prices: Sequence[PriceRow], **options: Any) -> None:
        """Make the first agreement, from 31 December on, and start the agents."""
        self.agree_terms(prices, FIRST_DAY - 1, **options)
        self.alpha.client.update_reference_keys_with("beta")
        for carrier in self.both:
            carrier.restart_agent()

    def call(self, call_id: str, start_ms: int, seconds: int, *, charged_by: str = "beta", **more: str) -> list[str]:
        """Have both carriers record a call alike, and return the two records."""
        return [one.record(Cdr(call_id, start_ms, seconds, one.name == charged_by, **more))[0] for one in self.both]

    def sync(self) -> None:
        """Let both services read all blocks, and stop waiting for missing records."""
        for _ in range(2):
            for carrier in self.both:
                carrier.service.catch_up()
            self.chain.now_ms += 2 * WAIT_MS

    def close(self) -> None:
        self._patch.undo()
        for carrier in self.both:
            carrier.tables.close()
