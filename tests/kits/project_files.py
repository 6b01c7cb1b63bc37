"""Lists the project's files, and the anchors in its documents."""

import re
import subprocess
from pathlib import Path

ROOT = Path(__file__).parents[2]
PACKAGES = ("ledger", "consensus", "p2p", "ledgerd")


def tracked_files() -> list[Path]:
    """Return what git has or would add; without git, what an unpacked archive holds."""
    command = ["git", "ls-files", "-z", "--cached", "--others", "--exclude-standard"]
    try:
        listed = subprocess.run(command, cwd=ROOT, capture_output=True, check=True).stdout
    except OSError, subprocess.CalledProcessError:
        hidden = {".venv", "build", "dist", "node_modules"}
        found = [path for path in ROOT.rglob("*") if not hidden & set(path.relative_to(ROOT).parts)]
    else:
        found = [ROOT / name.decode() for name in listed.split(b"\0") if name]
    return sorted(path for path in found if path.is_file())


def named(path: Path) -> str:
    """Return ``path`` as seen from the project's folder."""
    return path.relative_to(ROOT).as_posix()


def prose_of(document: str) -> str:
    """Return ``document`` without its fenced code blocks, where brackets are not links."""
    return re.sub(r"^(```|~~~).*?^\1", "", document, flags=re.MULTILINE | re.DOTALL)


def anchors_of(path: Path) -> set[str]:
    """Return the anchors to which links into a document may lead: those of its headings."""
    text = prose_of(path.read_text())
    headings = re.findall(r"^#+ (.+)$", text, flags=re.MULTILINE)
    plain = [re.sub(r"\[([^]]*)\]\([^)]*\)", r"\1", heading).strip().lower() for heading in headings]
    return {re.sub(r"[^\w -]", "", heading).replace(" ", "-") for heading in plain}
