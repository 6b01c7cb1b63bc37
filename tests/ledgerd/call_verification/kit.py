"""Samples and helpers that several test files share."""

import json
from base64 import urlsafe_b64encode
from pathlib import Path

from ledger.crypto import PrivateKey
from ledger.genesis import Role
from ledger.state_entries import KeyEntry, KeyStatus
from ledgerd.call_verification.messages import (
    CallAnnouncement,
    CallArrival,
    CallConfirmation,
    CallEnd,
    ConfirmationStatus,
    FindUser,
    ForwardedCall,
    FoundUser,
    Location,
    NumberAnswer,
    NumberAnswers,
    NumberQuestion,
    NumberQuestions,
    Register,
    RegisterResult,
    Reports,
    Verdict,
)
from ledgerd.call_verification.registrations import (
    LIFE_MS_MAX,
    KeptRegistration,
    Registration,
    Registrations,
    UserLocation,
    make_certificate,
    make_registration,
)

REGISTRATION = Registration(bytes(16), bytes(28), 1, 2, None, bytes(64))
MESSAGES = [
    CallAnnouncement(bytes(range(16)), "442071838750", "4930901820", bytes(16), 1_798_761_600_000),
    CallAnnouncement(bytes(range(16)), "", "112", b"\1" * 16, 1),
    CallArrival(bytes(range(16)), Verdict.ALTERED, 1_798_761_600_040),
    CallEnd(bytes(range(16)), 0, 1_798_761_610_000, 486),
    Reports([CallArrival(bytes(16), Verdict.ANNOUNCED, 1)], []),
    ForwardedCall(bytes(16), bytes(range(16)), "4930901820"),
    CallConfirmation(bytes(16)),
    FindUser("442071838750"),
    FoundUser("442071838750", None),
    FoundUser("442071838750", Location("sip:anna@192.0.2.7", "alfa", 1_798_761_600_000, 1)),
    Register(bytes(16), REGISTRATION),
    RegisterResult(bytes(16), 1),
    KeptRegistration(REGISTRATION, "alfa", "bravo", 1),
    NumberQuestions(2**40, [NumberQuestion("442071838750", 65_535, None), NumberQuestion("", 0, "bravo")]),
    NumberAnswers(
        1, [NumberAnswer(ConfirmationStatus.DENIED, None), NumberAnswer(ConfirmationStatus.CONFIRMED, bytes(16))]
    ),
]


MADE = json.loads((Path(__file__).parents[1] / "fixtures" / "stir_identity.json").read_text())
NOW_S, IDENTITY = MADE["now_s"], MADE["identity"]
CALLER, CALLEE = "12025550123", "4930901820"
URL = "https://cert.example/a.pem"


def encoded(document: object) -> str:
    return urlsafe_b64encode(json.dumps(document).encode()).decode().rstrip("=")


HEAD = {"alg": "ES256", "typ": "passport", "ppt": "shaken", "x5u": URL}
CLAIMS = {"attest": "A", "orig": {"tn": CALLER}, "dest": {"tn": [CALLEE]}, "iat": NOW_S}


CHAIN = bytes(32)
NOW_MS = 1_798_761_600_000
NUMBER = "442071838750"
ADDRESS = "sip:anna@phone.example;transport=wss"
CARRIER, USER = PrivateKey.from_seed(b"submit key of alfa"), PrivateKey.from_seed(b"a user")
CERTIFICATE = make_certificate(CHAIN, NUMBER, USER.public_key, key=CARRIER, until_ms=NOW_MS + 86_400_000)


class Book:
    """What alfa's node knows; alfa serves the number."""

    def __init__(self) -> None:
        self.keys = {CARRIER.key_id: KeyEntry("alfa", CARRIER.public_key, Role.SUBMIT, KeyStatus.ACTIVE)}
        self.known = Registrations(CHAIN, self.keys.get)

    def add(self, one: Registration, now_ms: int = NOW_MS, member_id: str = "alfa") -> bool:
        return self.known.add(KeptRegistration(one, "alfa", member_id, one.from_ms), now_ms=now_ms)

    def find(self, digits: str = NUMBER, now_ms: int = NOW_MS) -> UserLocation | None:
        return self.known.find(digits, "alfa", now_ms=now_ms)


def registration(address=ADDRESS, from_ms=NOW_MS, life_ms=LIFE_MS_MAX, **more):
    return make_registration(
        CHAIN, NUMBER, address, nonce=bytes(12), from_ms=from_ms, until_ms=from_ms + life_ms, **more
    )


OWN = registration(certificate=CERTIFICATE, key=USER, member_id="alfa")
