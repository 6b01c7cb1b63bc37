"""A parser that is to be tried, and how it is tried."""

import traceback
from collections.abc import Callable, Sequence
from dataclasses import dataclass


@dataclass(frozen=True)
class Target:
    """A parser.

    Attributes:
        name: in messages, and in the names of files.
        samples: makes good inputs.
        check: hands an input to the parser, and asserts what has to hold of the result.
        errors: what the parser says that it raises.
    """

    name: str
    samples: Callable[[], Sequence[bytes]]
    check: Callable[[bytes], object]
    errors: tuple[type[Exception], ...] = ()

    def attempt(self, data: bytes) -> tuple[object, ...]:
        """Return where the parser refused an input, nothing where it took it. Raises any error that is not declared."""
        try:
            self.check(data)
        except self.errors as error:
            frames = traceback.walk_tb(error.__traceback__)
            return type(error), *((frame.f_code.co_name, line) for frame, line in frames)
        return ()
