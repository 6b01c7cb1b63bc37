"""The base of objects that a ``with`` statement closes."""

from typing import Self


class Closable:
    """Calls ``close`` at the end of a ``with`` statement."""

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *_: object) -> None:
        self.close()

    def close(self) -> None:
        """Release what the object holds."""
        raise NotImplementedError
