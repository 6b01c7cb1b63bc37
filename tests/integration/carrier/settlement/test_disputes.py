"""Two carriers resolve disputes, directly or through an arbiter who sees only the disputed calls."""

import json
import re
from collections.abc import Callable, Iterator
from dataclasses import replace
from decimal import Decimal
from pathlib import Path
from typing import Any

import msgspec
import pytest
from harness.warm_start import run_program

from ledger.codec import encode
from ledger.crypto import PrivateKey
from ledger.errors import LedgerError
from ledger.genesis import genesis_from_json
from ledger.partner_references import read_references
from ledger.readable_json import from_readable
from ledger.state.agreements import EncryptedMessage
from ledger.state_entries import DisputeEntry
from ledgerd.carrier.settlement.disputes.arbitration import decode_evidence, verify_evidence
from ledgerd.carrier.settlement.disputes.evidence import Evidence
from ledgerd.carrier.settlement.messages.encrypted_messages import decrypt_message
from tests.integration.carrier.settlement.carrier_commands import Carrier
from tests.integration.carrier.settlement.settle_run_kit import post_calls, settling, two_carriers
from tests.integration.cluster_kit import get
from tests.kits.waiting import wait_until
from tests.ledgerd.rating.days import DAY_MS, YESTERDAY, Call, Day, as_yesterday, make_day, write_deck

pytestmark = pytest.mark.xdist_group("carriers")

DATE = YESTERDAY.isoformat()
ARBITER = PrivateKey.from_seed(b"an arbiter")


@pytest.fixture(name="carriers", scope="module")
def _carriers(tmp_path_factory: pytest.TempPathFactory) -> Iterator[list[Carrier]]:
    with two_carriers(tmp_path_factory.mktemp("disputes")) as found:
        yield found


def said(carrier: Carrier, *words: object) -> str:
    """Return what ``ledger-settle`` says to a command that has to succeed."""
    done = carrier.settle(*words)
    assert done.returncode == 0, f"{carrier.name}: {words}: {done.stdout}{done.stderr}"
    return done.stdout


def opened(carrier: Carrier, *words: object) -> dict[str, Any]:
    """Open a dispute and return it."""
    found: dict[str, Any] = json.loads(said(carrier, "dispute", "open", *words, "--json"))
    return found


@pytest.fixture(name="day", scope="module")
def _day(carriers: list[Carrier], tmp_path_factory: pytest.TempPathFactory) -> Iterator[Day]:
    """Return a day that both carriers have recorded, with what each found to differ in its tables."""
    ours, theirs = carriers
    deck = write_deck(tmp_path_factory.mktemp("deck") / "deck.csv")
    day = as_yesterday(make_day(49, lambda _: 0, calls=300, common_ids=1.0))
    with settling(ours, theirs, deck, "--arbiter", ARBITER.public_key.hex()) as sides:
        post_calls(ours.agent, [*day.ours, _day_before(day.ours[0])])
        post_calls(theirs.agent, [*day.theirs, _day_before(day.ours[0])])
        twice = day.duplicates_ours + day.duplicates_theirs
        count = day.differs + day.only_ours + day.only_theirs + twice
        for side in sides:
            wait_until(f"{count} differences", lambda side=side: side.outcomes().total() == count)
        # The statement brings the prices of the calls that only they have recorded.
        said(theirs, "statement", "send", ours.name, DATE)
        yield day


def _day_before(call: Call) -> Call:
    shifted = {name: value - DAY_MS for name in ("setup_ms", "answer_ms", "end_ms") if (value := getattr(call, name))}
    return replace(call, **shifted, call_id="the day before")


@pytest.fixture(name="countered", scope="module")
def _countered(carriers: list[Carrier], day: Day) -> str:
    """Return the name of a dispute about durations, which was closed by a counter-offer after some wrong steps."""
    ours, theirs = carriers
    assert "calls in this period differ" in ours.settle("statement", "agree", theirs.name, DATE).stderr
    refused = ours.settle(
        "dispute", "open", theirs.name, DATE, "--reason", "duration", "--comment", "call +442071838750"
    )
    assert "must not contain a telephone number" in refused.stderr
    words = f"Your switch missed the end of these calls on {DATE}"
    claim = opened(ours, theirs.name, DATE, "--reason", "duration", "--comment", words)
    assert claim["course"][0]["words"] == words
    name = claim["id"][:8]
    assert (
        "no calls match this dispute reason"
        in ours.settle("dispute", "open", theirs.name, DATE, "--reason", "duration").stderr
    )
    assert "you cannot take this action at this stage of the dispute" in ours.settle("dispute", "accept", name).stderr
    assert "exceeds the disputed amount" in theirs.settle("dispute", "counter", name, "1000000").stderr
    said(theirs, "dispute", "counter", name, "0,01")
    assert "is credited 0.01 EUR" in said(ours, "dispute", "accept", name)
    return name


def test_dispute_is_opened_countered_and_accepted(carriers: list[Carrier], countered: str) -> None:
    shown = [json.loads(said(side, "dispute", "show", countered, "--json")) for side in carriers]
    assert shown[0]["course"] == shown[1]["course"]
    assert [one["step"] for one in shown[0]["course"]] == ["open", "counter", "accept"]


@pytest.fixture(name="decided", scope="module")
def _decided(carriers: list[Carrier], countered: str, tmp_path_factory: pytest.TempPathFactory) -> tuple[str, Path]:
    """Return the name of a second dispute, which an arbiter has decided, and the evidence for the arbiter."""
    ours, theirs = carriers
    tmp_path = tmp_path_factory.mktemp("arbiter")
    name = opened(ours, theirs.name, DATE, "--reason", "volume")["id"][:8]
    said(theirs, "dispute", "reject", name, "--comment", "We have all calls")
    said(ours, "dispute", "refer", name)
    file, award, key = tmp_path / "evidence.json", tmp_path / "award.json", tmp_path / "arbiter.pem"
    said(ours, "dispute", "evidence", name, "--out", file)
    key.write_bytes(ARBITER.to_pem())
    key.chmod(0o600)
    genesis = ours.home.parent / "genesis.json"
    heard = run_program(
        "ledgerd.cli.ledgerctl",
        "arbiter",
        file,
        "--genesis",
        genesis,
        "--award",
        "0.01",
        "--arbiter-key",
        key,
        "--out",
        award,
    )
    assert "The evidence is valid" in heard.stdout, heard.stderr
    assert "no record" in heard.stdout
    assert f'{theirs.name} rejects this: "We have all calls"' in heard.stdout
    assert "is credited 0.01 EUR" in said(theirs, "dispute", "submit-award", name, award)
    return name, file


def test_an_arbiter_decides_and_learns_nothing_else(
    carriers: list[Carrier], day: Day, decided: tuple[str, Path]
) -> None:
    (ours, _), (name, file) = carriers, decided
    _check_curious_arbiter(ours, file.read_bytes(), day)
    _check_forged(file.read_bytes(), (ours.home.parent / "genesis.json").read_bytes())
    assert "is credited 0.01 EUR" in said(ours, "dispute", "show", name)


def _check_curious_arbiter(carrier: Carrier, file: bytes, day: Day) -> None:
    """With the file and the whole chain, an arbiter opens the calls of one day and the letters of one dispute."""
    evidence = decode_evidence(file)
    # Hexadecimal text has any seven digits by chance, so the bytes that it stands for are searched instead.
    content = re.sub(rb"\b(?:[0-9a-f]{2}){8,}\b", lambda match: bytes.fromhex(match[0].decode()), file)
    for call in day.ours + day.theirs:
        assert call.called[-7:].encode() not in content
        assert not any(
            text.encode() in data for text in (call.called.lstrip("+"), call.call_id) for data in (file, content)
        )
    answer = get(carrier.node, "/v1/letters")
    assert answer is not None
    letters = [*evidence.letters, *(one.letter for one in evidence.said)]
    shown = {encode(letter.transaction.envelope) for letter in letters}
    keys = [letter.key for letter in letters]
    opened_letters = 0
    for one in answer["letters"]:
        found = get(carrier.node, f"/v1/transactions/{one['tx_id']}")
        assert found is not None
        letter = from_readable(found["payload"], EncryptedMessage)
        for key in keys:
            try:
                contents = decrypt_message(letter.sealed, key)
            except LedgerError:
                continue
            opened_letters += 1
            assert contents.claim is not None or contents.said is not None
    assert opened_letters == len(shown) < len(answer["letters"])
    records = get(carrier.node, "/v1/records?limit=1000")
    assert records is not None
    (shown_day,) = evidence.days
    opened_of: dict[int, int] = {}
    for number, row in enumerate(records["records"]):
        day_of_call = row["setup_ms"] // DAY_MS
        if day_of_call == shown_day.day and number % 50:
            continue
        one = get(carrier.node, f"/v1/records/{row['tx_id']}/{row['index']}")
        assert one is not None
        named = [(bytes.fromhex(one["record_key"]), row["setup_ms"])]
        is_read = read_references(shown_day.key, named, [bytes.fromhex(row["link"])])[0] is not None
        opened_of[day_of_call] = opened_of.get(day_of_call, 0) + is_read
    assert opened_of.pop(shown_day.day) > 0
    assert list(opened_of.values()) == [0]


def _check_forged(file: bytes, genesis_file: bytes) -> None:
    """Whatever the one who gives it changes in the file is noticed."""
    evidence, genesis = decode_evidence(file), genesis_from_json(genesis_file)
    assert evidence.terms is not None
    assert evidence.statement is not None
    assert evidence.places
    verify_evidence(evidence, genesis)
    (letter, *_), (place, *_) = evidence.letters, evidence.places
    changes: dict[str, Any] = {
        "dispute_id": bytes(32),
        "entries": [_altered(evidence.entries[0], _alter_entry), evidence.entries[1]],
        "letters": [msgspec.structs.replace(letter, key=bytes(32))],
        "said": [msgspec.structs.replace(evidence.said[0], signature=bytes(64))],
        "terms": msgspec.structs.replace(evidence.terms, currency="USD"),
        "statement": msgspec.structs.replace(evidence.statement, salt=bytes(32)),
        "receipts": [_altered(text, _alter_record) for text in evidence.receipts],
        "days": [msgspec.structs.replace(evidence.days[0], key=bytes(32))],
        "places": [msgspec.structs.replace(place, amount=place.amount + 1)],
    }
    assert changes.keys() < set(Evidence.__struct_fields__)
    unnoticed = []
    for name, value in changes.items():
        try:
            verify_evidence(msgspec.structs.replace(evidence, **{name: value}), genesis)
        except LedgerError:
            continue
        unnoticed.append(name)
    assert unnoticed == []


def _altered(text: str, alter: Callable[[dict[str, Any]], None]) -> str:
    document = json.loads(text)
    alter(document)
    return json.dumps(document)


def _alter_entry(answer: dict[str, Any]) -> None:
    """Move the time of the last step of the last dispute by a little."""
    entry = from_readable(answer["value"], DisputeEntry)
    last = entry.disputes[-1]
    changed = msgspec.structs.replace(last, changed_ms=last.changed_ms + 1)
    answer["value_encoded"] = encode(DisputeEntry([*entry.disputes[:-1], changed])).hex()


def _alter_record(receipt: dict[str, Any]) -> None:
    receipt["record"]["end_ms"] += 1_000


@pytest.mark.usefixtures("decided")
def test_both_sides_reach_the_same_balance_after_disputes_close(carriers: list[Carrier], tmp_path: Path) -> None:
    """Whoever of them sends it."""
    ours, theirs = carriers
    said(theirs, "statement", "send", ours.name, DATE)
    by_theirs = json.loads(said(ours, "statement", "review", theirs.name, DATE, "--json"))
    assert (by_theirs["state"], by_theirs["obstacles"]) == ("received", [])
    # Only the tolerated differences are left. The three amounts are rounded separately.
    (stated,), (expected,), (tolerated,) = (by_theirs[name] for name in ("payments", "our_payments", "tolerated"))
    rest = Decimal(stated["amount"]) - Decimal(expected["amount"]) - Decimal(tolerated["amount"])
    assert (stated["pays"], abs(rest) <= Decimal("0.01")) == (expected["pays"], True)
    said(ours, "statement", "send", theirs.name, DATE)
    said(theirs, "statement", "agree", ours.name, DATE)
    page = tmp_path / "balance.pdf"
    by_ours = json.loads(said(theirs, "statement", "show", ours.name, DATE, "--json", "--pdf", page))
    assert page.read_bytes().startswith(b"%PDF")
    assert (by_ours["payments"], by_ours["pays"]) == (by_theirs["payments"], ours.name)
    assert {each["to"] for each in by_ours["credited"]} == {theirs.name}
    assert "is already agreed" in ours.settle("statement", "agree", theirs.name, DATE, "--force").stderr
