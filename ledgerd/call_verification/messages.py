"""The messages that nodes of two carriers exchange about a call, from before it arrives until it ends.

They are encrypted for the other carrier, and nothing of them is on the chain.

Source: docs/spec/protocol.md, "Calls".
"""

from enum import IntEnum
from typing import Annotated, Any, Final

from msgspec import Meta

from ledger.codec import Bytes16, Count, MemberId, TimeMs, Wire, decode, encode
from ledger.errors import EncodingError, FieldError
from ledgerd.call_verification.numbers import CALLEE_TAGS
from ledgerd.call_verification.registrations import ADDRESS_CHARACTERS_MAX, KeptRegistration, Registration

Digits = Annotated[str, Meta(pattern=r"^(?:[1-9][0-9]{2,14})?\Z", max_length=15, description="E.164 digits, or empty")]
"""A telephone number without its plus sign; empty where the caller withholds it."""
SipCode = Annotated[int, Meta(ge=0, le=699)]


class Verdict(IntEnum):
    """The result of verifying a call that arrives."""

    ANNOUNCED = 1
    """The caller's carrier has announced the call in advance."""
    ALTERED = 2
    """It was announced with another caller or to another number."""
    CONTRADICTED = 3
    """The caller's carrier says that it did not send this call, and that the number can only call through it."""
    UNKNOWN = 4
    """Nobody confirms or denies it."""


class CallAnnouncement(Wire, frozen=True):
    """Announces a call in advance: the sender's proxy is about to send it to the addressee."""

    announcement_id: Bytes16
    """Random; also in the records of both carriers."""
    caller: Digits
    callee: Digits
    sip_call: Bytes16
    """Hash of its Call-ID, see ``ledgerd.call_verification.numbers.call_id_hash_of``."""
    sent_ms: TimeMs


class CallArrival(Wire, frozen=True):
    """Tells the caller's carrier that its announced call has arrived at the callee's carrier, which sends this."""

    announcement_id: Bytes16
    verdict: Verdict
    """``announced`` or ``altered``."""
    arrived_ms: TimeMs
    """``REROUTED`` if the member that announced the call could not send it to the user's registered address."""


REROUTED: Final = 0


class CallEnd(Wire, frozen=True):
    """Reports that an announced call has ended, as the callee's carrier saw it."""

    announcement_id: Bytes16
    answer_ms: TimeMs
    """0 if it was not answered."""
    end_ms: TimeMs
    sip_code: SipCode


REPORTS_MAX: Final = 25
"""Largest number of reports of each kind in one message."""


class Reports(Wire, frozen=True):
    """Reports the arrival or end of several calls in one message."""

    arrived: Annotated[list[CallArrival], Meta(max_length=REPORTS_MAX)]
    ended: Annotated[list[CallEnd], Meta(max_length=REPORTS_MAX)]


QUESTIONS_MAX: Final = 32
"""Largest number of questions in one message."""


class NumberQuestion(Wire, frozen=True):
    """Asks the carrier of a number whether it confirms or denies a call that shows this number as the caller."""

    number: Digits
    callee_tag: Annotated[int, Meta(ge=0, lt=CALLEE_TAGS)]
    """Short hash of the callee (``callee_tag_of``).

    With it, the addressee recognises a call that it has sent, but does not learn the callee of any other call.
    """
    announced_by: MemberId | None
    """The member that has announced the call; null if that is the addressee, or nobody has announced it."""


class NumberQuestions(Wire, frozen=True):
    """Asks several questions (``NumberQuestion``) in one message."""

    request_id: Count
    questions: Annotated[list[NumberQuestion], Meta(min_length=1, max_length=QUESTIONS_MAX)]


class ConfirmationStatus(IntEnum):
    """A carrier's answer to a ``NumberQuestion``. If its nodes answer differently, the highest value counts."""

    DENIED = 1
    """The call is not from this carrier, and the number can only call through it."""
    UNKNOWN = 2
    """The carrier neither confirms nor denies the call."""
    ELSEWHERE = 3
    """The number is ported, shared or roaming: its calls may go through other networks."""
    CONFIRMED = 4
    """The call is from this carrier, or from a member that the number is ported to or shared with."""


class NumberAnswer(Wire, frozen=True):
    """Answers a NumberQuestion: whether the carrier of the number confirms or denies the call."""

    statement: ConfirmationStatus
    announcement_id: Bytes16 | None
    """The id under which the answering carrier has announced the call, perhaps to another member.

    Null if that carrier did not send the call, or if the call was forwarded on the way.
    """


class NumberAnswers(Wire, frozen=True):
    """Answers NumberQuestions, in the same order."""

    request_id: Count
    answers: Annotated[list[NumberAnswer], Meta(min_length=1, max_length=QUESTIONS_MAX)]


class ForwardedCall(Wire, frozen=True):
    """Asks the carrier of the caller's number to confirm a call that the sender forwards to another carrier."""

    announcement_id: Bytes16
    """The id under which the call was announced to the sender."""
    onward_id: Bytes16
    """The id under which the sender announces the call to the next carrier."""
    callee: Digits


class CallConfirmation(Wire, frozen=True):
    """Confirms a call that another member has announced; the sender serves the caller's number."""

    announcement_id: Bytes16


class CallDecision(IntEnum):
    """Whether a user has accepted or refused a call to the user's number, or has not decided yet."""

    TOLD = 1
    """The user was notified of the call, and has not decided yet."""
    ASKED = 2
    """A program that screens the user's calls was notified, and decides within milliseconds."""
    TAKEN = 3
    REFUSED = 4


class UserDecision(Wire, frozen=True):
    """Tells the other nodes of the sender's member what a user has decided, because proxies may ask any of them.

    A refusal also goes to a member that has sent the call straight to the user's phone.
    """

    announcement_id: Bytes16
    callee: Digits
    """The user's number."""
    answer: CallDecision


class PlacedCall(Wire, frozen=True):
    """Tells the other nodes of the sender's member that a call is being sent that shows a user's number as caller.

    They notify the user, who may have subscribed at any of them.
    """

    announcement_id: Bytes16
    caller: Digits
    """The user's number, even if it is withheld from other carriers."""
    callee: Digits
    carrier: MemberId | None
    """The member that serves the callee's number; null if no member does."""


class DirectPort(Wire, frozen=True):
    """Tells another node at which port the sender's call service accepts direct connections."""

    port: Annotated[int, Meta(ge=1, le=65_535)]


class FindUser(Wire, frozen=True):
    """Asks the carrier of a number where the user of the number is registered."""

    number: Digits


class Location(Wire, frozen=True):
    """The SIP address at which a user is registered; see ``ledgerd.call_verification.registrations.UserLocation``."""

    address: Annotated[str, Meta(pattern=r"^[\x20-\x7e]+\Z", max_length=ADDRESS_CHARACTERS_MAX)]
    member_id: MemberId
    until_ms: TimeMs
    is_by_user: Annotated[int, Meta(ge=0, le=1)]


class FoundUser(Wire, frozen=True):
    """Answers FindUser: where the user of the number is registered."""

    number: Digits
    location: Location | None
    """Null if nobody has registered, or the other side has asked about too many numbers."""


class Register(Wire, frozen=True):
    """Passes on a registration that a user has made at the sender, for a number that the addressee serves."""

    request_id: Bytes16
    """Random."""
    registration: Registration


class RegisterResult(Wire, frozen=True):
    """Answers Register: whether the number's carrier has accepted the registration."""

    request_id: Bytes16
    is_kept: Annotated[int, Meta(ge=0, le=1)]


CALLED_NUMBERS_MAX: Final = 100
"""Largest number of called numbers in one message."""


class CalledNumbers(Wire, frozen=True):
    """Tells the other nodes of the sender's member that calls have arrived, so that they refund their lookups."""

    member_id: MemberId
    """The member that announced the calls."""
    numbers: Annotated[list[Digits], Meta(min_length=1, max_length=CALLED_NUMBERS_MAX)]


RegistrationMessage = FindUser | FoundUser | Register | RegisterResult | KeptRegistration | CalledNumbers
"""Messages about where users are registered, not about a call."""
CallMessage = (
    CallAnnouncement
    | CallArrival
    | CallEnd
    | Reports
    | ForwardedCall
    | CallConfirmation
    | UserDecision
    | PlacedCall
    | DirectPort
    | RegistrationMessage
    | NumberQuestions
    | NumberAnswers
)

TYPE_BYTES: Final[dict[type[Any], int]] = {
    CallAnnouncement: 1, CallArrival: 2, CallEnd: 3, Reports: 4, ForwardedCall: 7,
    CallConfirmation: 8, UserDecision: 9, DirectPort: 10, FindUser: 11, FoundUser: 12, Register: 13, RegisterResult: 14,
    KeptRegistration: 15, NumberQuestions: 16, NumberAnswers: 17, PlacedCall: 18, CalledNumbers: 19,
}  # fmt: skip
"""The first byte of a message. 5 and 6 are reserved."""
_KINDS: Final = {number: kind for kind, number in TYPE_BYTES.items()}


def encode_call_message(message: CallMessage) -> bytes:
    """Encode a message as bytes, which are then encrypted."""
    return bytes([TYPE_BYTES[type(message)]]) + encode(message)


def decode_call_message(data: bytes) -> CallMessage:
    """Return the message in decrypted bytes. Raises only EncodingError, whatever the bytes are."""
    if not data:
        raise EncodingError("empty message", where="call", expected="a type byte and a body")
    kind = _KINDS.get(data[0])
    if kind is None:
        raise FieldError("unknown message type", where="call.type", actual=data[0])
    message: CallMessage = decode(data[1:], kind)
    return message
