"""What is remembered of a CDR: its times, and a few bytes of keyed hashes that are too short to identify a number.

Source: docs/operate/duplicates.md.
"""

from enum import IntEnum
from typing import Final

import msgspec
from msgspec.structs import replace

from ledgerd.cdr.rows.export_ids import FILE_BITS

UNANSWERED: Final = -1
PLATFORM: Final = 0
"""The source of the CDRs that platforms send."""
UNNAMED_EXPORT: Final = 1
"""The source of an export's rows that do not name their file."""
PRESETS: Final = range(2, 1 << 24)
"""The sources of the files in a built-in format, one for each format. Any higher number is one export's."""
UNDONE: Final = -1
"""The source of the rows of an import that was undone."""
UNKNOWN_SOURCE: Final = -2
"""The source of the CDRs that are stored without one: mostly unanswered ones."""
PLATFORM_TAGS: Final = range(1, 1 << 9)
"""Tell the kinds of platform apart. Their writers are the numbers below UNKNOWN_SOURCE."""

BYTE_VALUES: Final = 256
KEY_SLOT_BITS: Final = 16
"""A key begins with the setup time in slots of about a minute."""
CALL_ID_BITS: Final = 31
CALL_ID_MASK: Final = (1 << CALL_ID_BITS) - 1
NUMBER_SLOT_BITS: Final = 18
"""The hashes of numbers change about every four minutes, so that they do not link a person's calls."""
NUMBER_SLOT_SHIFT: Final = CALL_ID_BITS + NUMBER_SLOT_BITS - KEY_SLOT_BITS
"""The bits of a key below that slot."""


class CallIdForm(IntEnum):
    """What a Call-ID looks like. IDs of different forms come from different generators, and cannot be compared."""

    ABSENT = 0
    WITH_HOST = 1
    UUID = 2
    OTHER = 3


class Fingerprint(msgspec.Struct, frozen=True, array_like=True, gc=False):
    """A CDR, reduced to what shows which call it describes."""

    key: int
    """The slot of the setup time, followed by a hash of the Call-ID. A row without one has a hash of its call."""
    offset_ms: int
    """The setup time within its slot."""
    talk_ms: int
    """UNANSWERED if the call was not answered."""
    identity: int
    """A hash of what decides the record key."""
    outcome: int
    """A hash of the Call-ID, the numbers and the final response. With ``more_identity``, one byte of it is stored."""
    content: int
    """A hash of the CDR."""
    trunks: int
    """A hash of the Call-ID, the addresses and the trunk fields."""
    called: int = 0
    """A hash of the last digits of the called number; 0 if there is none."""
    caller: int = 0
    ring_s: int = 0
    """From the setup to the answer, or to the end of an unanswered call."""
    source: int = PLATFORM
    call_id_form: CallIdForm = CallIdForm.ABSENT
    is_attempt: bool = False
    has_whole_minutes: bool = False
    """Its times have no seconds."""
    is_ported: bool = False
    """It has an LRN that is not the called number."""
    platform: int = 0
    """One of PLATFORM_TAGS; 0 for a row of a file, and for a CDR that is stored without one."""
    more_identity: int = 0
    """A further byte of the hash in ``identity``; 0 if the call was not answered, or its row lacks the byte."""
    last_identity: int = 0
    """Two more bytes of that hash, or 0 likewise. They are stored only once platforms have sent a copy."""
    lrn: int = 0
    """A hash of that LRN, which changes like ``called``; 0 if there is none, or it was not stored."""

    @property
    def setup_ms(self) -> int:
        """The setup time."""
        return ((self.key >> CALL_ID_BITS) << KEY_SLOT_BITS) + self.offset_ms

    @property
    def answer_ms(self) -> int:
        """The time of the answer, or the end of an unanswered call, to a second."""
        return self.setup_ms + 1000 * self.ring_s

    @property
    def seconds(self) -> int:
        """The duration, rounded up; 0 if the call was not answered."""
        return (max(self.talk_ms, 0) + 999) // 1000

    @property
    def writer(self) -> int:
        """The source, except that each kind of platform has its own number."""
        return UNKNOWN_SOURCE - self.platform if self.platform else self.source

    @property
    def call_id(self) -> int:
        """The hash of the Call-ID."""
        return self.key & CALL_ID_MASK

    @property
    def number_slot(self) -> int:
        """The slot of time in which ``called`` and ``caller`` can be compared."""
        return self.key >> NUMBER_SLOT_SHIFT

    @property
    def is_answered(self) -> bool:
        """Whether the call was answered."""
        return self.talk_ms != UNANSWERED

    @property
    def is_export(self) -> bool:
        """Whether it is a row of an export, whose record key is made from its times and numbers."""
        return self.source == UNNAMED_EXPORT or self.source >= PRESETS.stop

    @property
    def layout(self) -> int:
        """See ``layout_of``."""
        return layout_of(self.source)

    def is_identical(self, other: Fingerprint) -> bool:
        """Return whether two CDRs are written and read alike."""
        return (self.key, self.content, self.offset_ms) == (other.key, other.content, other.offset_ms)

    def has_record_key_of(self, other: Fingerprint) -> bool:
        """Return whether a CDR can be sent where an earlier one went, because a chain would not record both."""
        if (self.call_id, self.identity) != (other.call_id, other.identity):
            return False
        if (self.is_export or other.is_export) and self.source != other.source and other.source >= PLATFORM:
            # Rows of different files have one key for certain only if they are equal.
            return self.content == other.content
        further = (self.more_identity, other.more_identity), (self.last_identity, other.last_identity)
        return all(own == theirs or 0 in {own, theirs} for own, theirs in further)

    def has_outcome_of(self, other: Fingerprint) -> bool:
        """Return whether two CDRs agree in as much of ``outcome`` as both have."""
        if self.more_identity or other.more_identity:
            return self.outcome % BYTE_VALUES == other.outcome % BYTE_VALUES
        return self.outcome == other.outcome

    def shifted(self, shift_ms: int) -> Fingerprint:
        """Return the CDR with later times. The hashes of its numbers stay those of its own slot."""
        setup_ms = self.setup_ms + shift_ms
        return replace(self, key=first_key_at(setup_ms) + self.call_id, offset_ms=setup_ms % (1 << KEY_SLOT_BITS))


def source_of(writer: int) -> int:
    """Return the source that a ``Fingerprint.writer`` belongs to."""
    return PLATFORM if writer < UNKNOWN_SOURCE else writer


def layout_of(source: int) -> int:
    """Return a number that is equal for exports with the same columns, and otherwise only for the same source."""
    return (source >> FILE_BITS) << FILE_BITS if source >= PRESETS.stop else source


def first_key_at(time_ms: int) -> int:
    """Return the lowest key of the slot that contains a time."""
    return (time_ms >> KEY_SLOT_BITS) << CALL_ID_BITS


def slots_around(cdr: Fingerprint) -> range:
    """Return the slots in which another CDR of the same call may be."""
    slot = cdr.key >> NUMBER_SLOT_SHIFT
    return range(slot - 1, slot + 2)
