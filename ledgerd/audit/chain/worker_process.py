"""The program of an audit's worker processes: reads tasks from standard input and writes results to standard output.

The first message is the genesis, which the worker answers with READY. If the auditor ends for any reason, the input
ends, and the worker stops.
"""

import gc
import os
import sys
import threading
from multiprocessing.connection import Connection
from queue import SimpleQueue
from typing import Final

from ledger.codec import decode_noncanonical, encode
from ledger.genesis import Genesis
from ledger.state.rule_set_cache import compile_rules
from ledgerd.audit.chain.prechecks import Prechecker, PrecheckTask

READY: Final = b""
"""The worker's answer to the genesis. It means that the worker now accepts tasks."""
SWITCH_S: Final = 0.0005
"""Python's thread switch interval, so that a task is soon read while another one is checked."""


def serve(tasks: Connection, answers: Connection) -> None:
    """Check tasks and send the results until the input ends. Raises EOFError without a genesis, OSError."""
    prechecker = Prechecker(decode_noncanonical(tasks.recv_bytes(), Genesis), compile_rules)
    queue: SimpleQueue[bytes | None] = SimpleQueue()
    # A thread reads the next tasks, so that the two processes never wait for each other.
    threading.Thread(target=_read_tasks, args=(tasks, queue), daemon=True).start()
    answers.send_bytes(READY)
    while (message := queue.get()) is not None:
        answers.send_bytes(encode(prechecker.check(decode_noncanonical(message, PrecheckTask))))


def _read_tasks(tasks: Connection, queue: SimpleQueue[bytes | None]) -> None:
    try:
        while True:
            queue.put(tasks.recv_bytes())
    except EOFError, OSError:
        queue.put(None)


def main() -> None:
    """Run the worker until its input ends."""
    gc.disable()
    sys.setswitchinterval(SWITCH_S)
    tasks = Connection(0, writable=False)
    answers = Connection(os.dup(1), readable=False)
    # Other output goes to standard error, because standard output has the answers.
    os.dup2(2, 1)
    status = 0
    try:
        serve(tasks, answers)
    except EOFError:
        pass
    except OSError:
        status = 1
    except Exception as error:  # noqa: BLE001 - a traceback is no answer; this line is what to report
        print(f"ledger-verify: worker failed: {type(error).__name__}: {error}", file=sys.stderr, flush=True)  # noqa: T201
        status = 1
    # Exit at once, without waiting for the reading thread or for buffers that nobody reads.
    os._exit(status)


if __name__ == "__main__":
    main()
