"""All errors that the project raises on purpose, as a tree of classes.

A comment that begins with [REJECT] or [IGNORE], anywhere in the project, states the condition for passing the check
below it. What fails a [REJECT] check is invalid, and a peer that sent it is penalised. What fails an [IGNORE] check is
of no use here and now, through no fault of its sender.

::

    LedgerError                       what happened, where, what was expected, what to do
    +-- EncodingError                 bytes or JSON that cannot be decoded
    |   +-- NonCanonicalEncoding      not the one valid encoding of a value
    |   +-- FieldError                a field is missing, unknown, of the wrong type or out of bounds
    +-- InvalidTransaction            invalid on any state: nobody may forward it         [REJECT]
    |   +-- BadSignature
    |   +-- RuleViolation             a record contradicts itself
    +-- UnusableTransaction           valid, but does not fit the state: sign a new one   [IGNORE]
    +-- InvalidBlock                  a block that breaks a rule of the protocol          [REJECT]
    |   +-- WrongProducer
    +-- UnknownParent                 a block whose parent is missing: starts a sync      [IGNORE]
    +-- InvalidVote                   a vote or certificate that breaks a rule            [REJECT]
    +-- InvalidProof                  an inclusion, consistency or state proof that does not hold
    +-- PeerError                     a peer broke the peering protocol
    +-- StoreError                    the disk: full, damaged, locked, of another version
    |   +-- StoreLocked
    |   +-- StoreDamaged
    |   +-- StoreFull
    |   +-- StoreVersion
    |   +-- ArchiveUnavailable        the data is in an archive file that cannot be read now
    +-- WorkInterrupted               work that was interrupted: it has no result
    +-- ProgramTooOld                 the chain now has rules that this program does not know
    +-- ConfigError                   a flag, file, key or genesis that the operator must correct
        +-- InputError                an invoice, rate deck or call file that cannot be used
"""

from collections.abc import Iterator
from contextlib import contextmanager
from typing import Any, ClassVar, Literal, Self

from ledger.texts import Setting, Text

SettingFault = Literal["invalid", "required", "conflict"]
"""What is wrong with a setting: its value, that it is missing, or that it does not fit the files or other settings."""


class LedgerError(Exception):
    """Base class of all errors that the project raises on purpose.

    Attributes:
        what: one sentence, no trailing full stop.
        where: the field, file, block or address concerned; may be empty.
        expected: what would have been right; may be empty.
        actual: what was found, already printable; may be empty.
        hint: what to do about it, worded for a terminal; may be empty.
        setting: the setting concerned, if ``where`` was given as one.
        reason: what is wrong with that setting.
        hint_text: the hint with its settings and commands as data, for interfaces that word them differently.
    """

    code: ClassVar[str] = "error"
    """Stable machine-readable name, used as the RFC 9457 problem type."""

    def __init__(
        self,
        what: str,
        where: str | Setting = "",
        expected: object = "",
        actual: object = "",
        hint: str | Text = "",
        *,
        reason: SettingFault = "invalid",
    ) -> None:
        self.what = what
        self.where = str(where)
        self.setting = where if isinstance(where, Setting) else None
        self.reason = reason
        self.expected = _printable(expected)
        self.actual = _printable(actual)
        self.hint_text = hint if isinstance(hint, Text) else Text(hint)
        super().__init__(self.sentence())

    def __reduce__(self) -> tuple[Any, ...]:
        # Errors cross from worker processes. By default, pickle would call the class with the sentence alone, which
        # fails for every subclass that takes other arguments.
        return _restore_error, (type(self), self.args), self.__dict__

    @property
    def hint(self) -> str:
        """Return the hint as it is worded for a terminal."""
        return str(self.hint_text)

    def replace_hint(self, hint: Text) -> None:
        """Give the error another hint."""
        self.hint_text = hint
        self.args = (self.sentence(),)

    @classmethod
    def from_error(cls, error: LedgerError, **changes: Any) -> Self:
        """Return an error of this class with the attributes of another, except for ``changes``."""
        attributes = {name: getattr(error, name) for name in ("what", "expected", "actual")}
        attributes |= {"where": error.setting or error.where, "hint": error.hint_text}
        copy = cls(**attributes | changes)
        copy.reason = error.reason
        return copy

    def summary(self) -> str:
        """Return what happened, with the expected and the actual value."""
        values = [f"{name} {value}" for name, value in (("expected", self.expected), ("found", self.actual)) if value]
        return f"{self.what} ({', '.join(values)})" if values else self.what

    def sentence(self) -> str:
        """Return the error as one readable line."""
        text = f"{self.where}: {self.summary()}" if self.where else self.summary()
        hint = self.hint
        return f"{text}. {hint}" if hint else text


def _restore_error(kind: type[LedgerError], args: tuple[object, ...]) -> LedgerError:
    """Return an error without calling its ``__init__``; pickle then sets its attributes."""
    error = kind.__new__(kind)
    error.args = args
    return error


def _printable(value: object) -> str:
    """Return ``value`` as short printable text; bytes as hex."""
    text = value.hex() if isinstance(value, bytes | bytearray) else str(value)
    text = text.encode("unicode_escape").decode("ascii") if not text.isprintable() else text
    return text if len(text) <= 200 else text[:197] + "..."


class EncodingError(LedgerError):
    """Bytes or JSON that cannot be decoded."""

    code = "encoding"


class NonCanonicalEncoding(EncodingError):
    """Bytes that decode to a value but are not its canonical encoding."""

    code = "non-canonical-encoding"


class FieldError(EncodingError):
    """A field is missing, unknown, of the wrong type or out of bounds; ``where`` is its path."""

    code = "field"


class InvalidTransaction(LedgerError):
    """An invalid transaction; a peer that forwards one is at fault."""

    code = "invalid-transaction"


class BadSignature(InvalidTransaction):
    """A signature by another key, over other data, or with a high ``s``.

    Every ECDSA signature has a second form with a high ``s``. It is refused, so that each has only one valid form.
    """

    code = "bad-signature"


class RuleViolation(InvalidTransaction):
    """A record contradicts itself; ``rule`` names the rule, ``where`` the field, ``expected`` the bound."""

    code = "rule-violation"

    def __init__(
        self,
        what: str,
        *,
        rule: str,
        where: str = "",
        expected: object = "",
        actual: object = "",
        hint: str = "",
    ) -> None:
        self.rule = rule
        super().__init__(what, where=where, expected=expected, actual=actual, hint=hint)


class UnusableTransaction(LedgerError):
    """A valid transaction that this chain does not accept now: its sender has to make and sign a new one."""

    code = "unusable-transaction"


class AllowanceExceeded(UnusableTransaction):
    """A member has used up its daily allowance; ``until_ms`` is when the next day begins."""

    code = "allowance-exceeded"

    def __init__(
        self, what: str, *, until_ms: int, expected: object = "", actual: object = "", hint: str | Text = ""
    ) -> None:
        self.until_ms = until_ms
        super().__init__(what, where="allowance", expected=expected, actual=actual, hint=hint)


class InvalidBlock(LedgerError):
    """A block that breaks a rule of the protocol."""

    code = "invalid-block"


class WrongProducer(InvalidBlock):
    """A block whose slot belongs to another producer."""

    code = "wrong-producer"


class UnknownParent(LedgerError):
    """A block whose parent this node does not have (yet)."""

    code = "unknown-parent"


class InvalidVote(LedgerError):
    """A vote or certificate that breaks a rule of the protocol."""

    code = "invalid-vote"


class InvalidProof(LedgerError):
    """A proof that does not lead to the root it claims."""

    code = "invalid-proof"


class PeerError(LedgerError):
    """A peer broke the peering protocol."""

    code = "peer"


class StoreError(LedgerError):
    """The store cannot do what was asked."""

    code = "store"


class StoreLocked(StoreError):
    """Another process is using the data directory."""

    code = "store-locked"


class StoreDamaged(StoreError):
    """Data on disk is damaged."""

    code = "store-damaged"


class StoreFull(StoreError):
    """The disk is full; nothing of the write was kept."""

    code = "store-full"


class SignerUnavailable(StoreError):
    """The device that stores a key has not signed in time. Nothing was signed, and a later attempt may succeed."""

    code = "signer-unavailable"


class StoreVersion(StoreError):
    """The files are of a format version that this program does not read."""

    code = "store-version"


class ArchiveUnavailable(StoreError):
    """The data was moved to an archive file, which cannot be read now.

    Attributes:
        height: the height of the archived block with the data, if loading this block may help; else None.
    """

    code = "archived"
    height: int | None = None


class WorkInterrupted(LedgerError):
    """Work was interrupted, and has no result."""

    code = "unfinished"


class ProgramTooOld(LedgerError):
    """The chain now uses a protocol version, rules or tables that this program does not know."""

    code = "program-too-old"


class ConfigError(LedgerError):
    """A flag, file, key or genesis that the operator must correct."""

    code = "config"


class InputError(ConfigError):
    """An invoice, rate deck or call file that cannot be used as it is.

    It shares the code of ``ConfigError`` and is a subclass of it, because programs written for 1.0.0 catch that class.
    """


@contextmanager
def config_errors(what: str, where: str | Setting, hint: str | Text = "") -> Iterator[None]:
    """Turn an OSError into a ConfigError that says ``what``, followed by the reason of the operating system."""
    try:
        yield
    except OSError as error:
        raise ConfigError(f"{what}: {error.strerror}", where=where, hint=hint) from None
