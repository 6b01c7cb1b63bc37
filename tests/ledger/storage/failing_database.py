"""A LevelDB handle that fails on demand."""

from typing import Any

from ledger.storage.leveldb_handle import plyvel


class FailingDatabase:
    """A LevelDB handle whose next write fails, having reached the log or not; reads see nothing of it."""

    def __init__(self, real: Any, reached_the_log: bool, text: str) -> None:
        self.real, self.reached, self.text = real, reached_the_log, text
        self.late: list[tuple[bytes, bytes | None]] = []

    def __getattr__(self, name: str) -> Any:
        return getattr(self.real, name)

    def write_batch(self, **_: Any) -> Any:
        return self

    def __enter__(self) -> Any:
        return self

    def put(self, row_key: bytes, value: bytes) -> None:
        self.late.append((row_key, value))

    def delete(self, row_key: bytes) -> None:
        self.late.append((row_key, None))

    def __exit__(self, *_: object) -> None:
        raise plyvel.IOError(f"IO error: {self.text}".encode())

    def close(self) -> None:
        if self.reached:
            with self.real.write_batch(transaction=True, sync=True) as batch:
                for row_key, value in self.late:
                    if value is None:
                        batch.delete(row_key)
                    else:
                        batch.put(row_key, value)
        self.real.close()
