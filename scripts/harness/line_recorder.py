"""Records which lines of the product a process executes, for ``./scripts/coverage``.

All processes map one file, which has a byte for each line, and set that byte before they execute the line. A forked
process inherits the mapping, and nothing is saved at exit, so ``os._exit`` and signals lose nothing. The collector of
coverage.py saves at exit. It would miss the product's child processes, which are normally ended with SIGKILL.

Python imports this module at each start, so it imports little. Tested in ``tests/project/test_line_coverage.py``.
"""

import marshal
import mmap
import os
import sys

DIRECTORY_VARIABLE = "LINE_RECORDING"
"""Names the directory of the recording. A process that starts without it records nothing."""
MARKS_FILE = "marks"
INDEX_FILE = "index"
"""Maps each source file's absolute path to the start and end of its marks, which are indexed by line number."""


def open_marks(directory: str) -> dict[str, memoryview]:
    """Return the marks of each source file of a recording."""
    # Importing pathlib would take longer than all of this.
    with open(f"{directory}/{INDEX_FILE}", "rb") as index, open(f"{directory}/{MARKS_FILE}", "r+b") as file:  # noqa: PTH123
        spans = marshal.loads(index.read())  # noqa: S302 - written by line_coverage
        marks = memoryview(mmap.mmap(file.fileno(), 0))
    return {path: marks[start:end] for path, (start, end) in spans.items()}


def start() -> None:
    """Record the lines of this process, its threads and its forks from now on. Only a line's first run costs time."""
    marks_by_path = open_marks(os.environ[DIRECTORY_VARIABLE])
    monitoring = sys.monitoring
    tool = monitoring.COVERAGE_ID
    if monitoring.get_tool(tool):  # A virtual environment reads its .pth files twice.
        return

    def on_call(code, _offset: int) -> object:
        if code.co_filename in marks_by_path:
            monitoring.set_local_events(tool, code, monitoring.events.LINE)
        return monitoring.DISABLE

    def on_line(code, line: int) -> object:
        marks = marks_by_path[code.co_filename]
        if line < len(marks):  # The file may have been edited during the run.
            marks[line] = 1
        return monitoring.DISABLE

    monitoring.use_tool_id(tool, __name__)
    monitoring.register_callback(tool, monitoring.events.PY_START, on_call)
    monitoring.register_callback(tool, monitoring.events.LINE, on_line)
    monitoring.set_events(tool, monitoring.events.PY_START)
