"""Generates the test vectors for agreements between two members; run by ``make-vectors``."""

from typing import Any, Final

from msgspec.structs import replace

from ledger import partner_references as links
from ledger.crypto import PrivateKey
from ledger.genesis import Role
from ledger.readable_json import to_readable
from ledger.state.agreements import AcceptedOffer, Agreement, EncryptedMessage, Mailbox, Offer, offer_digest
from ledger.state.decision import Decision, KeySignature
from ledger.state.disputes import DisputeOpening, DisputeStep, Step, award_digest
from ledger.state.governance_payloads import Approval, KeyChange, KeyChanges, KeyOperation
from ledger.state.statements import StatementDigest
from ledger.state_entries import DisputeReason, DisputeRules, OverdueOutcome, ProposalAction
from ledgerd.carrier.billing.formats.price_lists import PriceRow, price_list_digest
from ledgerd.carrier.settlement.messages.encrypted_messages import (
    MessageContents,
    PriceListPart,
    derive_message_key,
    encode_contents,
    make_message,
)
from tests.vector_makers.governance_vectors import (
    CHAIN_ID,
    EDDA,
    HOUR_MS,
    AnyPayload,
    Steps,
    amendment,
    proposal,
    refused_cases,
)
from tests.vector_makers.ledger_vectors import GENESIS_MS, NODE_KEYS, SUBMIT_KEY, secret_of

FIRST_DAY: Final = GENESIS_MS // 86_400_000
MAILBOXES: Final = {name: PrivateKey.from_seed(f"mailbox {name}".encode()) for name in NODE_KEYS}
LINK_KEYS: Final = {name: PrivateKey.from_seed(f"link {name}".encode()) for name in NODE_KEYS}
ARBITER: Final = PrivateKey.from_seed(b"arbiter")
RULES: Final = DisputeRules(30, OverdueOutcome.ACCEPTED, ARBITER.public_key)
DAY_MS: Final = 86_400_000
NO_POINT: Final = b"\x02" + b"\xff" * 32


def offer(number: int = 1, *, by: str = "alba", expires_ms: int = GENESIS_MS + HOUR_MS) -> Offer:
    """Return what a member offers, from the second day of the chain on."""
    return Offer(number, FIRST_DAY + 1, bytes([number]) * 32, LINK_KEYS[by].public_key, expires_ms, RULES)


def accepted(
    offered: Offer, *, by: str = "alba", to: str = "bora", signer: str = "", cleared_height: int = 0
) -> Agreement:
    """Return the payload with which ``to`` accepts what ``by`` offered; ``signer``: who signed the offer instead."""
    key = NODE_KEYS[signer or by]
    digest = offer_digest(CHAIN_ID, by, to, offered, cleared_height=cleared_height)
    consent = KeySignature(key.key_id, key.sign(digest))
    return Agreement(by, AcceptedOffer(offered, consent, LINK_KEYS[to].public_key))


def letter(to: str, *, by: str = "alba", sealed_for: str = "") -> EncryptedMessage:
    """Return a letter whose contents are none."""
    return EncryptedMessage(to, MAILBOXES[by].public_key, MAILBOXES[sealed_for or to].public_key, b"sealed")


def _steps() -> Steps:
    made = Steps()
    made.apply("alba", amendment(Decision(1, 2, None, None, 0, 9), "alba", "bora", "cima"))
    made.apply("alba", Mailbox(None))  # there is none
    for name in ("alba", "bora"):
        made.apply(name, Mailbox(MAILBOXES[name].public_key))
    made.apply("alba", letter("bora"), SUBMIT_KEY)
    made.apply("alba", letter("bora", by="cima", sealed_for="bora"), SUBMIT_KEY)  # the mailbox of another
    made.apply("alba", letter("bora", sealed_for="alba"), SUBMIT_KEY)  # which the addressee cannot open
    made.apply("alba", letter("cima"), SUBMIT_KEY)  # who has no mailbox
    made.apply("alba", letter("alba"), SUBMIT_KEY)
    made.apply("alba", letter("nobody", sealed_for="alba"), SUBMIT_KEY)
    made.apply("bora", Agreement("alba", None))  # there is none
    made.apply("bora", accepted(offer(2)))  # not the next one
    made.apply("bora", accepted(offer(expires_ms=GENESIS_MS + 1)))  # too late
    made.apply("bora", accepted(offer(), signer="cima"))
    made.apply("cima", accepted(offer()))  # what was offered to somebody else
    made.apply("bora", accepted(offer()))
    made.apply("bora", accepted(offer()))  # once
    made.apply("alba", accepted(offer(2, by="bora"), by="bora", to="alba"))
    made.apply("alba", Agreement("bora", None))
    made.apply("bora", Agreement("alba", None))  # ended already
    made.apply("bora", accepted(offer(3)))
    made.apply("cima", accepted(offer(), to="cima"))
    made.apply("cima", proposal(ProposalAction.REMOVE, member="bora"))
    remove = made.ids[-1]
    made.apply("alba", Approval(remove))
    made.apply("dora", Approval(remove))  # what it had with others ends with it
    made.apply("alba", Mailbox(None))
    made.apply("alba", proposal(ProposalAction.ADMIT, member="bora", weight=50))
    admit = made.ids[-1]
    for name in ("cima", "dora"):
        made.apply(name, Approval(admit))
    made.apply("bora", accepted(offer()), EDDA)  # which was offered to another one of this name
    made.apply("bora", accepted(offer(), cleared_height=made.state.members["bora"].cleared_height), EDDA)
    return made


def _settling_steps() -> Steps:
    made = Steps()
    day, month = (FIRST_DAY, FIRST_DAY), (FIRST_DAY, FIRST_DAY + 30)
    ours, theirs, claim, counter = (bytes([number]) * 32 for number in range(1, 5))
    made.apply("alba", amendment(Decision(1, 2, None, None, 0, 9), "alba", "bora", "cima"))

    keys = {"alba": SUBMIT_KEY, "bora": PrivateKey.from_seed(b"submit bora")}
    made.apply("bora", KeyChanges([KeyChange(KeyOperation.ADD, keys["bora"].public_key, Role.SUBMIT, None)]))

    def state(by: str, to: str, days: tuple[int, int], digest: bytes) -> None:
        made.apply(by, StatementDigest(to, *days, digest), keys[by])

    def answer(by: str, step: Step, document: bytes | None = None, signature: bytes | None = None) -> None:
        other = "bora" if by == "alba" else "alba"
        made.apply(by, DisputeStep(other, step, None, made.ids[opened], document, signature), keys[by])

    def dispute(by: str, to: str, statement: bytes) -> int:
        made.apply(
            by, DisputeStep(to, Step.OPEN, DisputeOpening(DisputeReason.VOLUME, statement), None, claim, None), keys[by]
        )
        return len(made.ids) - 1

    state("alba", "bora", day, ours)  # no agreement
    made.apply("bora", accepted(offer()))
    state("alba", "bora", day, ours)  # the day is not over
    made.waited_ms = 31 * DAY_MS
    state("alba", "bora", month, ours)
    state("alba", "bora", month, ours)  # which it has said
    state("bora", "alba", month, theirs)
    state("bora", "alba", day, theirs)
    dispute("alba", "cima", ours)  # no agreement
    dispute("alba", "bora", claim)  # no such statement
    opened = dispute("alba", "bora", theirs)
    answer("alba", Step.ACCEPT)  # its own claim
    answer("bora", Step.REFER)  # nothing is rejected yet
    answer("bora", Step.COUNTER, counter)
    answer("alba", Step.REJECT)
    answer("bora", Step.WITHDRAW)  # which is for alba to do
    answer("alba", Step.REFER)
    answer("alba", Step.COUNTER, claim)
    award = award_digest(CHAIN_ID, made.ids[opened], counter)
    answer("bora", Step.DECIDE, counter, NODE_KEYS["bora"].sign(award))  # who is not the arbiter
    answer("bora", Step.DECIDE, counter, ARBITER.sign(award))
    answer("alba", Step.WITHDRAW)  # it is over
    opened = dispute("bora", "alba", ours)
    made.waited_ms += 30 * DAY_MS
    answer("alba", Step.REJECT)  # too late
    state("bora", "alba", month, ours)  # agreed
    state("bora", "alba", day, ours)
    made.waited_ms += 2 * DAY_MS
    state("alba", "bora", day, ours)  # too long ago
    for _ in range(9):
        opened = dispute("alba", "bora", ours)  # the first is forgotten, the last is too much
    opened -= 1
    answer("alba", Step.WITHDRAW)
    removal = proposal(ProposalAction.REMOVE, member="bora")
    made.apply("cima", replace(removal, expires_ms=removal.expires_ms + made.waited_ms))
    remove = made.ids[-1]
    made.apply("alba", Approval(remove))
    made.apply("dora", Approval(remove))  # what it had with alba ends with it
    return made


def make_disputes() -> dict[str, Any]:
    """Return statements and disputes one after another."""
    return {
        "about": "Statements and disputes of two members, as in agreements.json.",
        "steps": _settling_steps().steps,
        "refused": [],
    }


def _refused() -> list[dict[str, Any]]:
    good = accepted(offer())
    assert good.accepted is not None
    no_key, no_arbiter = (
        Offer(1, 1, bytes(32), key, 1, DisputeRules(1, OverdueOutcome.ACCEPTED, NO_POINT))
        for key in (NO_POINT, LINK_KEYS["alba"].public_key)
    )
    consent, other_key = good.accepted.consent, good.accepted.public_key
    wrong: list[tuple[str, AnyPayload]] = [
        ("a mailbox that is no point", Mailbox(NO_POINT)),
        ("a key in the offer that is no point", Agreement("alba", AcceptedOffer(no_key, consent, other_key))),
        ("an arbiter that is no point", Agreement("alba", AcceptedOffer(no_arbiter, consent, other_key))),
        ("a key that is no point", Agreement("alba", AcceptedOffer(offer(), consent, NO_POINT))),
        ("one key for both", Agreement("alba", AcceptedOffer(offer(), consent, LINK_KEYS["alba"].public_key))),
        ("an empty letter", EncryptedMessage("bora", NO_POINT, NO_POINT, b"")),
        ("a statement of a week", StatementDigest("bora", FIRST_DAY, FIRST_DAY + 6, bytes(32))),
        ("a statement of 31 days that are no month", StatementDigest("bora", FIRST_DAY + 1, FIRST_DAY + 31, bytes(32))),
        ("a statement that ends before it begins", StatementDigest("bora", FIRST_DAY + 1, FIRST_DAY, bytes(32))),
        ("a dispute about nothing", DisputeStep("bora", Step.OPEN, None, None, bytes(32), None)),
        ("an answer with a signature", DisputeStep("bora", Step.ACCEPT, None, bytes(32), None, bytes(64))),
    ]
    return refused_cases(wrong)


def make_agreements() -> dict[str, Any]:
    """Return mailboxes, letters and agreements one after another, and what is wrong by itself."""
    return {
        "about": "Mailboxes, letters and agreements on the state of genesis.json, as in governance.json, once its "
        "members have decided on version 2.",
        "steps": _steps().steps,
        "refused": _refused(),
    }


def make_links() -> dict[str, Any]:
    """Return what two carriers make of an agreement, and of calls between them; and a letter."""
    pair, calls = (
        ("alba", "bora"),
        [
            links.ReferencedCall(GENESIS_MS + 86_400_000 + 30_000, "call-1@example.net", "+442071838750"),
            links.ReferencedCall(GENESIS_MS + 86_400_000 + 90_000, "", "+442071838750"),
            links.ReferencedCall(GENESIS_MS + 86_400_000 + 90_000, "call-3@example.net", ""),
            links.ReferencedCall(
                GENESIS_MS + 86_400_000 + 99_000, "call-4@example.net", "+442071838750", "0123456789abcdef" * 2
            ),
            links.ReferencedCall(
                GENESIS_MS + 86_400_000 + 99_500,
                "call-5@example.net",
                "+442071838750",
                origin=links.caller_prefix("+33123456789"),
            ),
        ],
    )
    shared = LINK_KEYS["alba"].exchange(LINK_KEYS["bora"].public_key)
    secret = links.first_secret(shared, CHAIN_ID, pair, 1)
    key = links.day_key(secret)
    records = [(bytes([number]) * 16, call.setup_ms) for number, call in enumerate(calls)]
    tokens = links.compute_reference_tokens(key, calls)
    made = links.make_references(key, records, tokens)
    return {
        "about": "Agreement 1 between alba and bora: the private `keys` behind `public_keys`, the `secret` of its "
        "first day and of the next, the day's `key`; of each call its `link` in the record with this `record_key`. "
        "A call with an `origin` is on a chain of version 3. "
        "`letter`: from alba to bora, with the private keys of their mailboxes.",
        "chain_id": CHAIN_ID.hex(),
        "keys": {name: secret_of(f"link {name}".encode()) for name in pair},
        "secret": secret.hex(),
        "next_secret": links.later_secret(secret, 1).hex(),
        "key": key.hex(),
        "calls": [
            {
                **calls[place]._asdict(),
                "record_key": records[place][0].hex(),
                "call": tokens[place].call.hex(),
                "announced": tokens[place].announced.hex(),
                "number": tokens[place].number.hex(),
                "link": link.hex(),
            }
            for place, link in enumerate(made)
        ],
        "letter": _letter(pair),
    }


def _letter(pair: tuple[str, str]) -> dict[str, Any]:
    own, other = (MAILBOXES[name] for name in pair)
    salt, prices = bytes(range(32)), [PriceRow("44", 0, None, 420_000, 0, 30, 6, "United Kingdom")]
    contents = MessageContents(prices=PriceListPart(price_list_digest(prices).digest, 0, prices))
    sent = make_message(contents, own=own, other=other.public_key, chain_id=CHAIN_ID, pair=pair, salt=salt)
    return {
        "mailboxes": {name: secret_of(f"mailbox {name}".encode()) for name in pair},
        "key": derive_message_key(other, own.public_key, CHAIN_ID, pair, salt).hex(),
        "sealed": sent.sealed.hex(),
        "contents": to_readable(contents),
        "encoded": encode_contents(contents).hex(),
    }


MAKERS = {"agreements.json": make_agreements, "disputes.json": make_disputes, "links.json": make_links}
