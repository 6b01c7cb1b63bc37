"""What is remembered of a leg after its record, to tell late messages from a new call with the same identifiers."""

import msgspec

from ledgerd.cdr.sip import timers
from ledgerd.cdr.sip.calls import Call, Doubt
from ledgerd.cdr.sip.messages import BRANCH_BYTES, Message, digest


class Trace(msgspec.Struct, array_like=True, gc=False, tag="trace"):
    """What remains of a leg after its record. It has no personal data, and is stored in the agent's journal."""

    key: int
    """The result of ``leg_key``."""
    until_ms: int
    """The time of the leg's last message."""
    branches: tuple[bytes, ...] = ()
    answered: tuple[int, ...] = ()
    """Hashes of the tags of its answered dialogs."""
    cseqs: tuple[int, ...] = ()
    """The CSeq of each record, which identifies it together with Call-ID and tag."""
    lacks_bye: bool = False
    """A record's end was a guess, so a BYE may yet prove it wrong."""

    def is_new_call(self, message: Message, time_ms: int) -> bool:
        """Return whether a message of the ended leg begins another call, rather than being a late copy."""
        if message.method != "INVITE":
            return False
        if message.code:
            return 200 <= message.code <= 299 and digest(message.to_tag.encode()) not in self.answered
        is_retransmitted = message.via[:BRANCH_BYTES] in self.branches and time_ms < self.until_ms + timers.RETRY_MS
        return not message.to_tag and time_ms > self.until_ms and not is_retransmitted

    def covers(self, call: Call) -> bool:
        """Return whether a call was made of late copies, and has a record already."""
        if call.answer_ms:
            is_old = call.setup_ms <= self.until_ms or Doubt.NO_INVITE in call.doubts
            return is_old and digest(call.to_tag.encode()) in self.answered
        return call.setup_ms <= self.until_ms


def leg_key(call_id: str, tag: str) -> int:
    """Return the hash by which the trace of a leg is found."""
    return digest(f"{call_id} {tag}".encode())
