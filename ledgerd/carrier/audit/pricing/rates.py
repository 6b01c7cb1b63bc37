"""Reads an account's rate schedule, and prices one call at a time.

The service combines decks into spans of time. This asks instead which deck governs a code at one instant.

Source: docs/settle/rates.md, "How decks combine".
"""

import sqlite3
from bisect import bisect_right
from collections.abc import Iterator, Sequence
from contextlib import contextmanager
from functools import cached_property, lru_cache
from hashlib import sha256
from typing import Final, NamedTuple
from zlib import crc32

import msgspec

from ledger.errors import StoreDamaged
from ledgerd.backup.installation import SCHEDULE_FILE
from ledgerd.base.runtime.copies.sqlite_copies import read_sqlite
from ledgerd.carrier.audit.accounts import Account
from ledgerd.carrier.audit.pricing.conditions import Conditions, lists_of_callers, met_conditions
from ledgerd.carrier.audit.units import AMOUNT_PLACES

RATE_PLACES: Final = 8
BY_LRN: Final = "lrn"
CACHED_CODES: Final = 20_000
_MINUTE_S: Final = 60


class Rounding(NamedTuple):
    """How the charge of each call is rounded."""

    places: int
    is_up: bool


class _DeckTerms(msgspec.Struct, frozen=True):
    rounding: Rounding
    conditions: Conditions
    rate_by: str = ""
    later_roundings: tuple[tuple[int, Rounding], ...] = ()


class _Answer(msgspec.Struct, frozen=True):
    rate_by: str
    actor: str
    time_ms: int


class Upload(msgspec.Struct, frozen=True):
    """A deck, when it was uploaded or after it was undone or given an answer."""

    number: int
    tariff: tuple[str, str, str]
    """The partner, the direction and the product."""
    mode: str
    from_ms: int
    terms: _DeckTerms
    lengths: tuple[int, ...]
    file: str = ""
    actor: str = ""
    time_ms: int = 0
    undone_ms: int | None = None
    undone_by: str = ""
    answer: _Answer | None = None


class Rate(msgspec.Struct, array_like=True, gc=False):
    """A row of a deck. Amounts are in 10^-8 of the currency."""

    condition: str
    from_ms: int
    until_ms: int | None
    rate: int | None
    """Per minute; None if the code is blocked."""
    first_rate: int | None
    fee: int
    least: int
    minimum_s: int
    increment_s: int
    grace_s: int
    included_s: int
    destination: str
    is_prior: bool = False
    """The deck quotes it as the old rate. It applies only where no other does."""

    def lasts_until(self, time_ms: int) -> bool:
        """Return whether it has not expired at an instant."""
        return self.until_ms is None or time_ms < self.until_ms

    def charge(self, seconds: int, rounding: Rounding) -> int | None:
        """Return the price of an answered call, as docs/spec/statement-file.md defines it."""
        if self.rate is None:
            return None
        if seconds < self.grace_s:
            return 0
        usage = 0
        if (charged_s := seconds - self.included_s) > 0 or not self.included_s:
            further_s = -(-max(charged_s - self.minimum_s, 0) // self.increment_s) * self.increment_s
            usage = self.minimum_s * (self.rate if self.first_rate is None else self.first_rate) + further_s * self.rate
        sixtieths = max(usage + _MINUTE_S * self.fee, _MINUTE_S * self.least)
        step: int = _MINUTE_S * 10 ** (RATE_PLACES - rounding.places)
        steps, rest = divmod(sixtieths, step)
        steps += rest > 0 if rounding.is_up else 2 * rest >= step
        unit: int = 10 ** (AMOUNT_PLACES - rounding.places)
        return steps * unit


class Quote(NamedTuple):
    """The price of a call, which is None without a rate, and its destination."""

    units: int | None
    destination: str


NO_RATE: Final = Quote(None, "")
_Found = tuple[Rate, Upload]
_Stated = tuple[int, int, int, list[Rate]]
"""A series of decks, the first and the last upload that have these rows for a code, and the rows."""
_decode_rates: Final = msgspec.json.Decoder(list[Rate]).decode


class Schedule:
    """The stored rates of one account.

    Attributes:
        texts: each step as it is stored.
        steps: the same, decoded.
    """

    def __init__(self, db: sqlite3.Connection) -> None:
        self.db = db
        self.texts = [str(text) for (text,) in db.execute("SELECT upload FROM step ORDER BY revision")]
        self.steps = [msgspec.json.decode(text, type=Upload) for text in self.texts]

    def tariff(self, steps: int, direction: str, product: str) -> Tariff:
        """Return the rates of some calls after a number of steps."""
        uploads = {upload.number: upload for upload in self.steps[:steps]}
        return Tariff(self.db, [upload for upload in uploads.values() if upload.tariff[1:] == (direction, product)])


@contextmanager
def open_schedule(account: Account) -> Iterator[Schedule]:
    """Yield the rates of an account. Raises StoreDamaged, also for an error in reading them later."""
    path = account.path / SCHEDULE_FILE
    try:
        with read_sqlite(path) as db:
            yield Schedule(db)
    except (sqlite3.Error, ValueError, ArithmeticError, KeyError) as error:
        raise StoreDamaged("the rates cannot be read", where=str(path), actual=str(error)) from None


def verify_schedule(account: Account, schedule: Schedule) -> None:
    """Raise StoreDamaged unless the uploads are those that the journal names, and all rows have their checksums."""
    where = str(account.path / SCHEDULE_FILE)
    hasher = sha256()
    hashes = [""]
    for number, text in enumerate(schedule.texts):
        hasher.update(("\n" * bool(number) + text).encode())
        hashes.append(hasher.hexdigest())
    for number, step in account.numbered():
        if step.rate_steps >= len(hashes) or step.rates_sha256 not in {"", hashes[step.rate_steps]}:
            raise StoreDamaged(f"the uploads differ from those that step {number} of the account names", where=where)
    for table in ("current_code", "earlier_code"):
        for text, prefix, checksum in schedule.db.execute(f"SELECT prefix || stated, prefix, checksum FROM {table}"):  # noqa: S608 - constants
            if crc32(str(text).encode()) != checksum:
                raise StoreDamaged(f"the rates of prefix {prefix} do not match their checksum", where=where)


class Tariff:
    """The rates of one direction and product."""

    def __init__(self, db: sqlite3.Connection, uploads: Sequence[Upload]) -> None:
        """uploads: in the order in which they were made, including undone ones."""
        self._db = db
        self._series = {upload.mode: upload.number for upload in reversed(uploads)}
        self._decks = sorted((each for each in uploads if each.undone_ms is None), key=lambda each: each.from_ms)
        self._starts = [deck.from_ms for deck in self._decks]
        self._lengths = sorted({length for deck in self._decks for length in deck.lengths}, reverse=True)
        self._lists = lists_of_callers(deck.terms.conditions for deck in self._decks)
        self._code = lru_cache(CACHED_CODES)(self._read_code)

    @cached_property
    def _prefixes(self) -> set[str]:
        query = "SELECT prefix FROM current_code WHERE series = ?"
        return {prefix for series in self._series.values() for (prefix,) in self._db.execute(query, [series])}

    def _read_code(self, prefix: str) -> dict[str, list[_Stated]]:
        """Return what the decks state about a prefix, by condition."""
        query = """SELECT first_upload, 1 << 62, stated FROM current_code WHERE series = :series AND prefix = :prefix
            UNION ALL
            SELECT first_upload, last_upload, stated FROM earlier_code WHERE series = :series AND prefix = :prefix"""
        code: dict[str, list[_Stated]] = {}
        for series in self._series.values():
            for first, last, stated in self._db.execute(query, {"series": series, "prefix": prefix}):
                rates = _decode_rates(stated)
                for name in {rate.condition for rate in rates}:
                    own = [rate for rate in rates if rate.condition == name]
                    code.setdefault(name, []).append((series, first, last, own))
        # Of two conditions from different decks that a call meets equally well, the first by name applies.
        return dict(sorted(code.items()))

    def _in_force(self, stated: Sequence[_Stated], time_ms: int) -> _Found | None:
        """Return the rate of one prefix and condition at an instant."""
        prior = None
        for position in range(bisect_right(self._starts, time_ms) - 1, -1, -1):
            deck = self._decks[position]
            begun = None
            begun_prior = None
            is_listed = False
            for series, first, last, rates in stated:
                if first <= deck.number <= last and series == self._series[deck.mode]:
                    for rate in rates:
                        is_listed |= not rate.is_prior
                        if rate.from_ms <= time_ms:
                            begun, begun_prior = (begun, rate) if rate.is_prior else (rate, begun_prior)
                    break
            if prior is None and begun_prior is not None and begun_prior.lasts_until(time_ms):
                prior = begun_prior, deck
            if begun is not None:
                return (begun, deck) if begun.lasts_until(time_ms) else prior
            if not is_listed and deck.mode == "replace":
                break
        return prior

    def rates_by_lrn(self, time_ms: int) -> bool:
        """Return whether ported calls are rated by their location routing number at an instant."""
        answer = None
        for deck in reversed(self._decks[: bisect_right(self._starts, time_ms)]):
            if deck.terms.rate_by:
                return deck.terms.rate_by == BY_LRN
            answer = answer or deck.answer
            if deck.mode == "replace":
                break
        return answer is not None and answer.rate_by == BY_LRN

    def quote(self, digits: str, *, dialled: str, origin: int, answer_ms: int, seconds: int) -> Quote:
        """Price a call by the longest prefix with a rate that applies. digits: of its rated number."""
        digits = digits.lstrip("0")
        prefixes = self._prefixes
        for length in self._lengths:
            if (prefix := digits[:length]) not in prefixes:
                continue
            best = None
            best_rank = None
            for condition, stated in self._code(prefix).items():
                if (found := self._in_force(stated, answer_ms)) is None:
                    continue
                if not condition:
                    best = best or found
                    continue
                met = met_conditions(found[1].terms.conditions, self._lists, dialled.lstrip("0"), origin, answer_ms)
                if condition in met and (best_rank is None or met.index(condition) < best_rank):
                    best = found
                    best_rank = met.index(condition)
            if best is not None:
                return _quote_by(best, answer_ms, seconds)
        return NO_RATE

    def quote_code(self, prefix: str, condition: str, time_ms: int, seconds: int) -> Quote:
        """Price a call by exactly one prefix and condition."""
        found = self._in_force(self._code(prefix).get(condition, ()), time_ms)
        return NO_RATE if found is None else _quote_by(found, time_ms, seconds)


def _quote_by(found: _Found, time_ms: int, seconds: int) -> Quote:
    rate, deck = found
    begun = [rounding for from_ms, rounding in deck.terms.later_roundings if from_ms <= time_ms]
    return Quote(rate.charge(seconds, begun[-1] if begun else deck.terms.rounding), rate.destination)
