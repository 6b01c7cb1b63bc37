"""Helpers for the tests that connect an existing proxy."""

import difflib

from siplab.sip import Callee, Dialog, Message, new_branch


def insert_before(text: str, anchor: str, lines: str) -> str:
    """Insert lines before the only line that contains an anchor."""
    assert text.count(anchor) == 1, anchor
    assert "\n" not in anchor
    start = text.rfind("\n", 0, text.index(anchor)) + 1
    return text[:start] + lines + text[start:]


def check_added_lines(original: str, text: str) -> None:
    """Check that at most ten lines were added, and none changed."""
    changes = [line[0] for line in difflib.ndiff(original.splitlines(), text.splitlines()) if line[0] in "+-"]
    assert set(changes) == {"+"}
    assert len(changes) <= 10


async def register(phone: Callee, number: str) -> None:
    """Register a number with the phone's proxy."""
    address, branch = f"<sip:{number}@lab.test>", new_branch()
    request = phone.request("REGISTER", Dialog(branch, f"{address};tag=r", address, "sip:lab.test", []), branch)
    request.headers = [(name, value.replace("sip:lab@", f"sip:{number}@")) for name, value in request.headers]
    assert (await phone.final(request, branch)).status == 200


async def refuse(_invite: Message) -> tuple[int, str, int]:
    """Decide for a gateway that rejects every call."""
    return 503, "Service Unavailable", 0
