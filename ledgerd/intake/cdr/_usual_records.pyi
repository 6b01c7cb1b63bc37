from collections.abc import Callable

from ledgerd.intake.cdr.kamailio_records import DraftRecord
from ledgerd.intake.cdr.platforms.kamailio.cdr_fields import Field

class CallDrafter:
    def __init__(
        self,
        fields: tuple[Field, ...],
        functions: tuple[
            Callable[[str], str],
            Callable[[str, str], str],
            Callable[[str], int],
            Callable[[str], bytes],
            Callable[[str, str], bool],
        ],
        released_by_code: bytes,
        order: bytes,
        leg: int,
        has_region: bool,
        most: tuple[int, int, int, int, int, int, int],
        usual: tuple[int, int, int],
        energy: tuple[int | bytes, ...],
        /,
    ) -> None: ...
    def make(self, documents: list[bytes], parties: list[tuple[str, str]] = ..., /) -> list[DraftRecord | None]: ...

class PostChecker:
    def __init__(self, fields: tuple[Field, ...], /) -> None: ...
    def is_ordinary(self, document: bytes, /) -> bool: ...
    def split_array(self, body: bytes, /) -> list[bytes] | None: ...
