"""The size of a run: the full one, or with ``--smoke`` the smallest that still goes through every step."""

import os
from typing import Final

SMOKE_VARIABLE: Final = "LEDGERD_BENCH_SMOKE"
"""Set in the environment of a smoke run, so that every process of it uses the same sizes."""
SIZE_VARIABLE: Final = "LEDGERD_BENCH_SIZE"


def scaled[T](full: T, smoke: T) -> T:
    """Return the value for this run."""
    return smoke if os.environ.get(SMOKE_VARIABLE) else full


def sized(full: int, smoke: int, *, step: int = 1) -> int:
    """Return a count for this run, which ``--size`` multiplies, rounded to a multiple of ``step``."""
    return step * round(sized_s(full, smoke) / step)


def sized_s(full: float, smoke: float) -> float:
    """Return a duration for this run, which ``--size`` multiplies."""
    return scaled(max(full * size_factor(), smoke), smoke)


def size_factor() -> float:
    """Return the value of ``--size``."""
    return float(os.environ.get(SIZE_VARIABLE) or 1)


def is_full_size() -> bool:
    """Return whether neither ``--smoke`` nor ``--size`` changes the sizes."""
    return sized_s(1, 0) == 1
