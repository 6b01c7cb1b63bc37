"""``python -m ledgerd.audit.reference`` verifies a file with the second implementation alone."""

import sys
from pathlib import Path

from ledgerd.audit.reference.chain import Verdict, verify_export, verify_receipt
from ledgerd.audit.reference.wire import Unusable

USAGE = "usage: python -m ledgerd.audit.reference chain.export|receipt.json genesis.json\n"


def verify_file(path: Path, genesis_json: bytes) -> Verdict:
    """Verify a receipt or an exported chain, and return the verdict. A file that begins with ``{`` is a receipt."""
    with path.open("rb") as file:
        if not file.read(64).removeprefix(b"\xef\xbb\xbf").lstrip().startswith(b"{"):
            return verify_export(path, genesis_json)
    return verify_receipt(path.read_bytes(), genesis_json)


def main(arguments: list[str]) -> int:
    """Verify a file; return the exit status: 0 valid, 1 not valid, 2 no verdict."""
    if "-h" in arguments or "--help" in arguments:
        sys.stdout.write(USAGE)
        return 0
    if len(arguments) != 2:
        sys.stderr.write(USAGE)
        return 2
    try:
        verdict = verify_file(Path(arguments[0]), Path(arguments[1]).read_bytes())
    except (Unusable, OSError) as error:
        sys.stderr.write(f"ledgerd.audit.reference: {error}\n")
        return 2
    sys.stdout.write(f"{verdict.sentence}\n")
    return 0 if verdict.ok else 1


if __name__ == "__main__":
    sys.exit(main(sys.argv[1:]))
