"""Collects the evidence about a leg: all transactions and dialogs with one Call-ID and caller's tag (RFC 3261, 12).

A leg passes through any number of proxies; a back-to-back user agent, such as a PBX, ends one leg and begins another.
Nothing is decided here, and every collection has a limit.
"""

import re
from collections.abc import Sequence
from typing import Final

import msgspec
from msgspec.structs import replace

from ledgerd.cdr.sip.calls import SIMULTANEOUS_MS
from ledgerd.cdr.sip.messages import (
    BRANCH_BYTES,
    VALUE_MAX,
    Audio,
    Endpoint,
    Envelope,
    Message,
    decode_text,
    digest,
    number_in,
    read_audio,
    read_fax_stream,
    read_payload_types,
)
from ledgerd.cdr.sip.reports import Reports
from ledgerd.cdr.sip.timeline import CHANGES_MAX, MediaChange, pauses_audio
from ledgerd.cdr.sip.traces import Trace
from ledgerd.cdr.sip.transactions import Parties, Transaction, find_or_add, session_interval_s

INVITES_MAX: Final = 32
"""The maximum number of INVITE transactions of a leg: retries, hops and branches."""
DIALOGS_MAX: Final = 8
REQUESTS_MAX: Final = 8
"""The maximum number of CANCEL transactions of a leg, and of BYE transactions of each side of a dialog."""
AUDIO_MAX: Final = 4
PAYLOAD_TYPES_MAX: Final = 16
LINKS_MAX: Final = 8
HEADER_TEXT_MAX: Final = 6_000
"""The maximum total length of the headers about forwarding and transfer that a leg keeps."""
COMPARED_DIGITS: Final = 7
"""Numbers are compared by their last digits, because a server between two legs may change the prefix."""

NO_DIALOG: Final = 481
USER_MAX: Final = 32
_WITHHELD: Final = frozenset({"anonymous", "restricted", "unavailable", "unknown"})
_IDENTITY_HEADERS: Final = (b"p-asserted-identity", b"remote-party-id", b"p-preferred-identity")
_KEPT_HEADERS: Final = {
    b"privacy": "Privacy",
    b"diversion": "Diversion",
    b"history-info": "History-Info",
    b"referred-by": "Referred-By",
    b"replaces": "Replaces",
}
_ICID: Final = re.compile(rb"icid-value=\"?([^\";,\s]+)", re.IGNORECASE)
_REFRESHES: Final = frozenset({"INVITE", "UPDATE"})
_OUTLIVE_THE_CALL: Final = frozenset({"NOTIFY", "SUBSCRIBE"})
"""The subscription of a transfer may continue after the BYE (RFC 5057), so these are no sign of life."""


class Dialog(msgspec.Struct, array_like=True, gc=False):
    """What was sent between the caller and one callee, after the INVITE."""

    tag: str
    """The callee's tag."""
    ack_ms: int = 0
    ack_branch: bytes = b""
    is_ack_from_server: bool = False
    caller_byes: list[Transaction] = []
    callee_byes: list[Transaction] = []
    alive_ms: int = 0
    """The time of the last successful request other than BYE."""
    refreshed_ms: int = 0
    """The time of the last successful re-INVITE or UPDATE, which may have moved the media."""
    session_s: int = 0
    """The session interval that this refresh set; 0 if it switched the timer off."""
    reinvite_cseq: int | None = None
    """The lowest CSeq of the caller's re-INVITEs."""
    caller_audio: tuple[Audio, ...] = ()
    callee_audio: tuple[Audio, ...] = ()
    refer_to: str = ""
    gone_ms: int = 0
    """When a party responded to a re-INVITE or UPDATE that it does not know the dialog (RFC 3261, 12.2.1.2)."""
    media_changes: list[MediaChange] = []
    offered: MediaChange | None = None
    """The change that the latest request asks for."""
    late_codec: str = ""
    """The codec in the caller's answer, if the INVITE had no offer (RFC 3261, 13.2.1)."""


class Leg(msgspec.Struct, array_like=True, gc=False, tag="leg"):
    """The evidence about one leg. It is stored in the agent's journal, so new fields go last and need a default."""

    call_id: str
    tag: str
    """The caller's tag."""
    touched_ms: int = 0
    """When the last SIP message arrived, by the receiver's clock."""
    heard_ms: int = 0
    """When the last RTCP report arrived, by the receiver's clock."""
    last_ms: int = 0
    """The latest time of a SIP message, by the sender's clock."""
    invites: list[Transaction] = []
    cancels: list[Transaction] = []
    dialogs: list[Dialog] = []
    contacted: tuple[bytes, ...] = ()
    """The addresses that one of the carrier's servers treats as a party, for example by sending them an ACK."""
    ids: tuple[int, ...] = ()
    """Hashes of the identifiers that other legs of the same call may share."""
    numbers: tuple[tuple[str, str], ...] = ()
    """The ``party_key`` of caller and callee, in each combination that the INVITEs show."""
    reports: Reports | None = None
    recorded_until_ms: int = 0
    """The end of a record that already covers the beginning of this leg."""
    earlier: Trace | None = None
    """The trace of a recent leg with the same Call-ID and tag."""
    payload_types: tuple[tuple[int, str], ...] = ()
    """The dynamic payload types in the leg's SDP, each with its codec, the latest first."""
    fax_streams: tuple[Audio, ...] = ()
    """The T.38 streams in the leg's SDP, the latest first."""

    @property
    def is_recording(self) -> bool:
        """Return whether the leg only copies another call to a recorder.

        A customer could mark any call to avoid paying for it. So one of the carrier's servers must have begun it, and,
        because a capture does not show which those are, its SDP must never have asked for audio in both directions.
        """
        if not all(invite.is_recording and invite.from_server for invite in self.invites):
            return False
        is_begun_by_server = any(len(invite.via) == BRANCH_BYTES for invite in self.invites)
        with_audio = [hop for hop in self.invites if hop.offer or any(answer.audio for answer in hop.answers)]
        changes = [change for dialog in self.dialogs for change in dialog.media_changes]
        is_one_way = all(hop.is_paused for hop in with_audio) and all(change.is_paused for change in changes)
        return is_begun_by_server and is_one_way

    def add_message(self, message: Message, envelope: Envelope, link_headers: Sequence[bytes]) -> Transaction | None:
        """Add a message of this leg; return its transaction if it is an initial INVITE or a response to one.

        link_headers: further headers whose values are shared by the legs of a call.
        """
        self.last_ms = max(self.last_ms, envelope.time_ms)
        if message.body and (named := read_payload_types(message.body)):
            self.payload_types = tuple(dict.fromkeys([*named, *self.payload_types]))[:PAYLOAD_TYPES_MAX]
        if message.body and (fax := read_fax_stream(message.body)):
            self.fax_streams = tuple(dict.fromkeys([fax, *self.fax_streams]))[:AUDIO_MAX]
        if message.method == "INVITE" and self._is_initial(message):
            invite = find_or_add(self.invites, message, envelope, INVITES_MAX)
            if message.code:
                invite.add_response(message, envelope.time_ms)
                if not invite.has_request:
                    invite.is_recording |= message.is_for_recording()
            if invite.parties is None if message.code else invite.add_request(message, envelope):
                self._add_links(message, self._describe(invite, message), envelope, link_headers)
            return invite
        if message.method == "CANCEL":
            _add_to(self.cancels, message, envelope)
        elif message.method != "ACK" or not any(message.via.startswith(each.branch) for each in self.invites):
            # An ACK with the branch of an INVITE only confirms a failure (RFC 3261, 17.1.1.3).
            self._add_to_dialog(message, envelope)
        return None

    def has_bye(self, message: Message) -> bool:
        """Return whether a message is another copy of a BYE request."""
        byes = (bye for dialog in self.dialogs for bye in (*dialog.caller_byes, *dialog.callee_byes))
        return not message.code and any(
            bye.has_request and (bye.cseq, bye.via) == (message.cseq, message.via) for bye in byes
        )

    def dialog(self, tag: str) -> Dialog | None:
        """Return the dialog with this callee's tag, if a request was seen in it."""
        for dialog in self.dialogs:
            if dialog.tag == tag:
                return dialog
        return None

    def uris(self) -> set[str]:
        """Return the URIs of all callers and callees."""
        parties = {invite.parties for invite in self.invites if invite.parties}
        uris = {uri for party in parties for uri in (party.shown, party.callee, party.asserted)}
        return (uris | {invite.uri for invite in self.invites}) - {""}

    def add_contact(self, endpoint: Endpoint) -> None:
        """Note that one of the carrier's servers treats an address as a party to this leg."""
        if endpoint.address not in self.contacted and len(self.contacted) < INVITES_MAX:
            self.contacted += (endpoint.address,)

    def has_party(self, endpoint: Endpoint) -> bool:
        """Return whether an INVITE of this leg came from an address or went to it."""
        return any(
            endpoint.address == invite.client.address
            or (
                endpoint.address == invite.server.address and (invite.has_request or endpoint.address in self.contacted)
            )
            for invite in self.invites
        )

    def _is_initial(self, message: Message) -> bool:
        """Return whether a message belongs to an INVITE that begins a dialog, rather than to a re-INVITE."""
        if not message.code:
            return not message.to_tag
        if message.from_tag != self.tag:
            return False
        if any(invite.cseq == message.cseq and message.via.startswith(invite.branch) for invite in self.invites):
            return True
        dialog = self.dialog(message.to_tag)
        if dialog is not None and dialog.reinvite_cseq is not None and message.cseq >= dialog.reinvite_cseq:
            return False
        return not any(invite.cseq < message.cseq and invite.answer_with(message.to_tag) for invite in self.invites)

    def _describe(self, invite: Transaction, message: Message) -> Parties:
        """Store and return who calls whom. A response has at least From and To, in case the INVITE was not seen."""
        parties = Parties(message.address(b"from"), message.address(b"to"))
        headers = message.headers
        if not message.code:
            invite.uri = decode_text(message.uri)
            invite.offer = read_audio(message.body)
            invite.is_paused |= pauses_audio(message.body)
            invite.is_recording = message.is_for_recording()
            if not headers.keys().isdisjoint(_IDENTITY_HEADERS):
                parties = replace(parties, asserted=self._identity(invite, message, parties.shown))
            if not headers.keys().isdisjoint(_KEPT_HEADERS):
                kept = [
                    (text, message.text(name, VALUE_MAX)) for name, text in _KEPT_HEADERS.items() if name in headers
                ]
                parties = replace(parties, headers=self._within_limit(kept))
        # The INVITEs of a leg usually say the same, and then share the memory.
        invite.parties = next((other.parties for other in self.invites if other.parties == parties), parties)
        return parties

    def _identity(self, invite: Transaction, message: Message, shown: str) -> str:
        """Return the caller by an INVITE's headers other than From; empty if From counts.

        A gateway has its user name in From, and the number in another header. Proxies often let Remote-Party-ID pass,
        so it replaces a number in From only if one of the carrier's servers began the leg with it.
        """
        asserted = message.asserted_identity()
        if number_in(asserted) or not (claimed := message.claimed_number()):
            return asserted
        is_own = (invite.from_server and len(message.via) == BRANCH_BYTES) or any(
            other.from_server and other.parties and other.parties.asserted == claimed for other in self.invites
        )
        is_public = len(number_in(claimed)) >= COMPARED_DIGITS
        return claimed if not number_in(shown) or (is_own and is_public) else asserted

    def _within_limit(self, headers: list[tuple[str, str]]) -> tuple[tuple[str, str], ...]:
        """Return those of an INVITE's headers for which the leg has room."""
        stored = {header: header for invite in self.invites if invite.parties for header in invite.parties.headers}
        room = HEADER_TEXT_MAX - sum(len(value) for _, value in stored)
        kept = []
        for header in headers:
            room -= 0 if header in stored else len(header[1])
            if header in stored or room >= 0 or len(header[1]) < 32:
                kept.append(stored.get(header, header))
        return tuple(kept)

    def _add_links(self, message: Message, parties: Parties, envelope: Envelope, link_headers: Sequence[bytes]) -> None:
        """Store the identifiers and numbers by which another leg of the same call is recognised."""
        headers = message.headers
        # The first half of Session-ID is the caller's; it consists of zeros if a server does not know it (RFC 7989).
        session = headers.get(b"session-id", b"").partition(b";")[0].strip(b"0 ")
        charging = _ICID.search(headers.get(b"p-charging-vector", b""))
        ids = [self.call_id.encode(), *(headers.get(name) for name in link_headers), headers.get(b"x-cid"), session]
        ids += [charging[1] if charging else None, envelope.correlation]
        self.ids = tuple(dict.fromkeys([*self.ids, *(digest(value) for value in ids if value)]))[:LINKS_MAX]
        uris = [parties.shown, message.asserted_identity() if message.code else parties.asserted]
        callers = [key for uri in uris if (key := party_key(uri))] or [""]
        uris = [decode_text(message.uri), parties.callee]
        pairs = [(caller, key) for uri in uris if (key := party_key(uri)) for caller in callers]
        self.numbers = tuple(dict.fromkeys([*self.numbers, *pairs]))[:LINKS_MAX]

    def _add_to_dialog(self, message: Message, envelope: Envelope) -> None:
        method = message.method
        time_ms = envelope.time_ms
        is_from_caller = message.from_tag == self.tag or (
            # A server changed the caller's tag.
            message.to_tag != self.tag and any(invite.answer_with(message.to_tag) for invite in self.invites)
        )
        dialog = self._find_or_add_dialog(message.to_tag if is_from_caller else message.from_tag)
        is_success = 200 <= message.code <= 299
        if method in {"ACK", "BYE"} and envelope.from_server and (is_success or not message.code):
            self.add_contact(envelope.destination)
        if method == "BYE":
            _add_to(dialog.caller_byes if is_from_caller else dialog.callee_byes, message, envelope)
            return
        if not (envelope.from_server or self.has_party(envelope.source)):
            return
        if b"\nm=" in message.body:
            self._add_sdp(dialog, message, time_ms, is_callers=is_from_caller == (not message.code))
        elif method in _REFRESHES and not message.code:
            dialog.offered = None
        if is_success:
            _note_success(dialog, message, time_ms)
        elif message.code == NO_DIALOG and method in _REFRESHES:
            dialog.gone_ms = time_ms
        elif method == "ACK":
            if not dialog.ack_ms or time_ms < dialog.ack_ms:
                dialog.ack_ms = time_ms
                dialog.ack_branch = message.via[:BRANCH_BYTES]
            dialog.is_ack_from_server |= envelope.from_server
        elif method == "INVITE" and is_from_caller and not message.code:
            dialog.reinvite_cseq = min(message.cseq, dialog.reinvite_cseq or message.cseq)
        elif method == "REFER":
            dialog.refer_to = message.text(b"refer-to") or dialog.refer_to

    def _add_sdp(self, dialog: Dialog, message: Message, time_ms: int, *, is_callers: bool) -> None:
        """Note an offer or an answer. A hold or a new address only takes effect when the request is accepted."""
        audio = read_audio(message.body)
        known = [*dialog.caller_audio, *dialog.callee_audio]
        for invite in self.invites:
            known += filter(None, (invite.offer, invite.early_audio, *(answer.audio for answer in invite.answers)))
        is_moved = audio is not None and all(audio[:2] != other[:2] for other in known)
        change = MediaChange(time_ms, pauses_audio(message.body), is_moved)
        if audio is not None and is_callers:
            dialog.caller_audio = tuple(dict.fromkeys([*dialog.caller_audio, audio]))[-AUDIO_MAX:]
            if self._is_late_answer(message):
                dialog.late_codec = dialog.late_codec or audio.codec
        elif audio is not None:
            dialog.callee_audio = tuple(dict.fromkeys([*dialog.callee_audio, audio]))[-AUDIO_MAX:]
        offered = dialog.offered or MediaChange(0, is_paused=False, is_moved=False)
        changes = dialog.media_changes
        if not message.code and message.method != "ACK":
            # Each hop has a copy of the request.
            change.is_moved |= offered.is_moved and time_ms - offered.time_ms < SIMULTANEOUS_MS
            dialog.offered = change
        elif message.code < 300:
            change.is_paused |= offered.is_paused
            change.is_moved |= offered.is_moved
            if dialog.offered is None and message.code:
                # The request had no offer, so this is one, and the answer is in the ACK.
                dialog.offered = replace(change)
            if len(changes) >= CHANGES_MAX:
                changes[-1].is_paused = True
            elif not changes or change.is_moved or change.is_paused != changes[-1].is_paused:
                changes.append(change)

    def _is_late_answer(self, message: Message) -> bool:
        """Return whether the caller's SDP in a message answers an offer in the response to the initial INVITE."""
        if message.code:
            return False
        if message.method == "ACK":
            return any(invite.cseq == message.cseq and invite.offer is None for invite in self.invites)
        # After an INVITE with an offer, the SDP in a PRACK is another offer (RFC 3262, 5).
        return message.method == "PRACK" and any(invite.has_request and invite.offer is None for invite in self.invites)

    def _find_or_add_dialog(self, tag: str) -> Dialog:
        dialog = self.dialog(tag)
        if dialog is None:
            if len(self.dialogs) >= DIALOGS_MAX:
                answered = {answer.tag for invite in self.invites for answer in invite.answers}
                self.dialogs.remove(min(reversed(self.dialogs), key=lambda other: other.tag in answered))
            dialog = Dialog(tag)
            self.dialogs.append(dialog)
        return dialog


def party_key(uri: str) -> str:
    """Return the text by which a party is compared: the last digits of its number, or else the end of its user name.

    It is empty if the party is unknown or withheld.
    """
    number = number_in(uri)
    if number:
        return number[-COMPARED_DIGITS:]
    user, at, _ = uri.partition(":")[2].lower().partition("@")
    return user[-USER_MAX:] if at and user not in _WITHHELD else ""


def _add_to(transactions: list[Transaction], message: Message, envelope: Envelope) -> None:
    transaction = find_or_add(transactions, message, envelope, REQUESTS_MAX)
    if message.code:
        # Only the status matters, so the texts take no memory.
        transaction.add_response(replace(message, uri=b"", to_tag="", headers={}, body=b""), envelope.time_ms)
    elif transaction.add_request(message, envelope):
        # A leg may hold many BYE and CANCEL requests, and only the cause in their Reason header is evaluated.
        transaction.reason = transaction.reason.encode("ascii", "replace").decode()


def _note_success(dialog: Dialog, message: Message, time_ms: int) -> None:
    """Note a 2xx response within a dialog, by which both sides show that the call continues."""
    if message.method not in _OUTLIVE_THE_CALL:
        dialog.alive_ms = max(dialog.alive_ms, time_ms)
    if message.method in _REFRESHES and time_ms >= dialog.refreshed_ms:
        dialog.refreshed_ms = time_ms
        dialog.session_s = session_interval_s(message)
