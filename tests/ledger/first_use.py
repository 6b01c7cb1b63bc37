"""Makes several threads use a protocol type for the first time at once, and exits with status 0 if that is safe.

This is a separate program because a failure crashes the process.
"""

import sys
import threading

import msgspec

from ledger.codec import Count, Wire, decode, encode

KINDS = 200
THREADS = 4
FIELDS = 12


def new_kind() -> type:
    """Return a type that nobody has used yet, of types that are as new."""
    inner = msgspec.defstruct("Inner", [(f"i{n}", Count | None) for n in range(FIELDS)], bases=(Wire,), frozen=True)
    middle = msgspec.defstruct("Middle", [(f"m{n}", list[inner]) for n in range(FIELDS)], bases=(Wire,), frozen=True)
    return msgspec.defstruct("Outer", [(f"o{n}", middle | None) for n in range(FIELDS)], bases=(Wire,), frozen=True)


def main() -> None:
    """Decode the same bytes in all threads at once, as one new type after the other."""
    middle = [[[*range(FIELDS)]]] * FIELDS
    data = encode([middle, *[None] * (FIELDS - 1)])
    held = []

    def use(kind: type, begin: threading.Barrier) -> None:
        begin.wait()
        held.append(encode(decode(data, kind)) == data)

    # Threads take turns in the midst of everything.
    sys.setswitchinterval(1e-6)
    for _ in range(KINDS):
        arguments = (new_kind(), threading.Barrier(THREADS))
        threads = [threading.Thread(target=use, args=arguments) for _ in range(THREADS)]
        for thread in threads:
            thread.start()
        for thread in threads:
            thread.join()
    sys.exit(0 if held == [True] * KINDS * THREADS else 1)


if __name__ == "__main__":
    main()
