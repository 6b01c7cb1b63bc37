# The native half of ledger.rules.record_checks_in_c, which says what each is.

FIELDS: tuple[str, ...]

class Plan: ...  # a capsule
class Job: ...  # another

type Minute = tuple[int, frozenset[bytes], frozenset[bytes], frozenset[bytes]]
type Sums = tuple[int, int, int, int, int, int]
type Mos = tuple[int, int, int, int, int]
# Sums, MOS by method and kind, keys by minute, whether two are alike, first and last end, urgency.
type Summary = tuple[Sums, list[Mos], tuple[Minute, ...], bool, int, int, bool]
# Encoded envelope, signature, tx id, how many items, and what they come to.
type Looked = tuple[bytes, bytes, bytes, int, Summary]

def new_plan(
    constants: dict[str, list[int]], tables: dict[str, list[int]], zones: list[tuple[str, str, int]], /
) -> Plan: ...
def open_transaction(raw: bytes, /) -> tuple[bytes, bytes, int, int] | None: ...
def summary(plan: Plan, raw: bytes, begin: int, count: int, root: bytes, key_prefix: bytes, /) -> Summary | None: ...
def summaries(plan: Plan, raws: list[bytes], id_prefix: bytes, key_prefix: bytes, /) -> list[Looked | None]: ...
def ids(raws: list[bytes], prefix: bytes, /) -> list[bytes | None]: ...
def rows(
    plan: Plan,
    names: tuple[tuple[bytes, ...], ...],
    raws: list[bytes | None],
    tx_ids: list[bytes],
    void_bitmaps: list[bytes],
    begin: int,
    position: int,
    /,
) -> tuple[bytes, int, int]: ...
def begin(plan: Plan, raw: bytes, begin: int, count: int, root: bytes, key_prefix: bytes, /) -> Job: ...
def finish(job: Job, /) -> Summary | None: ...
def employ(workers: int, /) -> int: ...
