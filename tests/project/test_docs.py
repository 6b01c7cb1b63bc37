"""The manual matches the code's structs, fields, tags, errors, key spaces and frames."""

import json
import re
import subprocess
import sys
from collections import Counter
from configparser import ConfigParser
from importlib import import_module
from pathlib import Path

import msgspec
import pytest
from manual.tables import GENERATED, GENERATORS, outdated_pages

from consensus import rows, votes, voting_set_proof
from consensus.election import founding_state
from ledger import block, cdr, commitment, errors, genesis, state_entries, streaming_session, transaction
from ledger.codec import Wire
from ledger.crypto import TAGS
from ledger.state import agreements, decision, governance, governance_payloads, transition
from ledger.state.state import EMPTY_STATE, state_changes
from ledger.storage.store import FORMAT_VERSION, KeySpace
from ledgerd.call_verification.messages import TYPE_BYTES as CALL_TYPES
from ledgerd.carrier.service.account_api.api.extension import SETTLEMENT_API
from ledgerd.node.api.openapi import openapi_document
from p2p import messages
from tests.kits.manual import DOCS
from tests.kits.project_files import named, tracked_files
from tests.ledger import ledger_samples

ROOT = Path(__file__).parents[2]
PROTOCOL = (ROOT / "docs" / "spec" / "protocol.md").read_text()
ARCHITECTURE = (ROOT / "docs" / "develop" / "architecture.md").read_text()
MODULES = (
    agreements,
    block,
    cdr,
    commitment,
    decision,
    state_entries,
    genesis,
    governance_payloads,
    voting_set_proof,
    streaming_session,
    transaction,
    votes,
    rows,
    messages,
)
STRUCTS: list[type[Wire]] = [
    kind
    for module in MODULES
    for kind in vars(module).values()
    if isinstance(kind, type) and issubclass(kind, Wire) and kind is not Wire and kind.__module__ == module.__name__
]
ENUMERATIONS = (
    cdr.Service,
    cdr.Leg,
    cdr.ReleasedBy,
    cdr.QualityMethod,
    cdr.AudioBand,
    cdr.MosKind,
    cdr.Observer,
    cdr.EnergyMethod,
    cdr.EnergyBoundary,
    cdr.DeviceClass,
    cdr.StreamDevice,
    streaming_session.LiveOrOnDemand,
    streaming_session.DeliveryMethod,
    streaming_session.ScreenClass,
    streaming_session.VideoCodec,
    streaming_session.AudioCodec,
    streaming_session.StreamMethod,
    transaction.Kind,
    state_entries.KeyStatus,
    state_entries.ProposalAction,
    state_entries.RuleEffect,
    governance_payloads.KeyOperation,
)


def error_classes(kind: type[errors.LedgerError] = errors.LedgerError) -> list[type[errors.LedgerError]]:
    """Return the tree of errors as a list, the ones defined by other modules included."""
    return [kind, *(found for child in kind.__subclasses__() for found in error_classes(child))]


def test_struct_discovery_finds_the_known_structs() -> None:
    assert {block.Header, cdr.CallRecord, genesis.Genesis, messages.Hello, votes.VoteGuard} <= set(STRUCTS)


@pytest.mark.parametrize("kind", STRUCTS, ids=lambda kind: kind.__name__)
def test_every_struct_and_each_of_its_fields_is_in_the_protocol(kind: type[Wire]) -> None:
    assert re.search(rf"\b{kind.__name__}\b", PROTOCOL)
    assert [name for name in kind.__struct_fields__ if f"`{name}`" not in PROTOCOL] == []


@pytest.mark.parametrize("kind", ENUMERATIONS, ids=lambda kind: kind.__name__)
def test_every_value_of_an_enumeration_is_in_the_protocol(kind: type[cdr.Service]) -> None:
    assert [f"`{m.name.lower()}` {int(m)}" for m in kind if f"`{m.name.lower()}` {int(m)}" not in PROTOCOL] == []


def test_every_tag_is_in_the_table_of_tags() -> None:
    table = PROTOCOL.partition("## Hashes, keys, signatures")[2].partition("**Keys**")[0]
    assert re.findall(r"^\| `(\w+)` \|", table, flags=re.MULTILINE) == list(TAGS)


def test_every_error_code_is_documented() -> None:
    table = PROTOCOL.partition("Errors have a stable name:")[2]
    documented = re.findall(r"^\| `([a-z-]+)` \|", table, flags=re.MULTILINE)
    ours = {kind.code for kind in error_classes() if kind.__module__ == errors.__name__}
    assert sorted(documented) == sorted(ours)


def test_every_space_of_the_store_has_its_line() -> None:
    table = PROTOCOL.partition("## Storage")[2]
    assert f"version {FORMAT_VERSION}." in table
    assert [s.name for s in KeySpace if f"| `{s.name}` {s.value.hex()} |" not in table] == []


def test_every_message_has_its_type_byte() -> None:
    listed = dict(re.findall(r"^\| (\d+) \| (\w+) \|", PROTOCOL, flags=re.MULTILINE))
    assert listed == {str(number): kind.__name__ for kind, number in messages.TYPE_BYTES.items()}


def test_every_call_message_has_its_type_byte_documented() -> None:
    table = PROTOCOL.partition("**Call messages.**")[2].partition("\n\n**")[0]
    listed = dict(re.findall(r"^\| (\w+) \| (\d+) \|", table, flags=re.MULTILINE))
    assert listed == {kind.__name__: str(number) for kind, number in CALL_TYPES.items()}


def test_documented_parameter_bounds_match_the_code() -> None:
    table = PROTOCOL.partition("\nParameters:\n")[2].partition("\nGenesisMember:\n")[0]
    for field in msgspec.inspect.type_info(genesis.Parameters).fields:  # type: ignore[attr-defined]
        if isinstance(field.type, msgspec.inspect.IntType):
            assert f"| `{field.name}` | {field.type.ge:,} to {field.type.le:,} |" in table


def test_numeric_limits_appear_in_the_protocol_document() -> None:
    for number in (
        cdr.RECORD_BYTES_MAX,
        transaction.TRANSACTION_BYTES_MAX,
        transaction.LIFETIME_MS_MAX,
        commitment.PRIVATE_TEXT_MAX,
        cdr.PUE_MILLI_MAX,
        votes.TARGET_AHEAD_MAX,
        governance.PROPOSAL_LIFETIME_MS_MAX,
        governance.LIFETIME_KEYS_MAX,
    ):
        assert f"{number:,}" in PROTOCOL


def test_documented_governance_limits_match_the_code() -> None:
    text = " ".join(PROTOCOL.split())
    assert f"at most {state_entries.PAYLOADS_PER_BLOCK_MAX} transactions of these kinds in total" in text
    assert f"and at most {transition.PAYLOADS_PER_MEMBER_MAX} from one member" in text
    assert f"fewer than {governance.PROPOSALS_PER_MEMBER_MAX} open proposals" in text


def test_every_entry_of_the_state_has_its_line() -> None:
    table = PROTOCOL.partition("\n## State\n")[2].partition("\n## ")[0]
    kinds = set(re.findall(r'^\| `\["(\w+)"', table, flags=re.MULTILINE))
    state = founding_state(ledger_samples.GENESIS)
    assert kinds == {str(key[0]) for key in state_changes(EMPTY_STATE, state)} | {"proposal", "struck"}


def test_referenced_documentation_pages_exist() -> None:
    """Hints, alerts, comments and configurations name pages by their path."""
    missing = {
        (named(path), page)
        for path in tracked_files()
        if path.name != "CHANGELOG.md"
        for page in re.findall(rb"\bdocs/[\w/-]+\.md", path.read_bytes())
        if not (ROOT / page.decode()).exists()
    }
    assert missing == set()


def test_documented_imports_exist() -> None:
    """Programs were written against these names, and go on."""
    documents = [ROOT / "README.md", *sorted((ROOT / "docs").rglob("*.md"))]
    imported = {
        (module, name.strip())
        for path in documents
        for module, names in re.findall(r"\bfrom (ledgerd[\w.]*) import ([\w, ]+)", path.read_text())
        for name in names.split(",")
    }
    assert imported >= {("ledgerd.remote", "Client"), ("ledgerd.audit.light", "LightClient")}
    assert [(module, name) for module, name in sorted(imported) if not hasattr(import_module(module), name)] == []


def test_modules_run_in_documented_commands_exist() -> None:
    documents = "".join(path.read_text() for path in sorted((ROOT / "docs").rglob("*.md")))
    modules = set(re.findall(r"\bpython -m (ledgerd\.[\w.]*\w)", documents))
    assert modules == {"ledgerd.audit.reference", "ledgerd.own_number"}
    command = [sys.executable, "-m", "ledgerd.audit.reference", "--help"]
    done = subprocess.run(command, cwd=ROOT, capture_output=True, text=True, timeout=60, check=False)
    assert (done.returncode, done.stderr) == (0, "")
    assert done.stdout.startswith("usage: python -m ledgerd.audit.reference chain")


def packages_in_order() -> list[str]:
    """Return the packages that the architecture document lists, from the top down."""
    table = ARCHITECTURE.partition("| package | what it is for |")[2].partition("\n\n")[0]
    rows = [row.split("|")[1] for row in table.splitlines() if row.startswith("| `")]
    return [name for row in rows for name in re.findall(r"`([\w/]+)`", row)]


def test_the_architecture_lists_every_package() -> None:
    beside = {"explorer"}
    folders = {f"ledgerd/{path.parent.name}" for path in (ROOT / "ledgerd").glob("*/__init__.py")}
    found = {*folders, "ledger", "consensus", "p2p"} - {f"ledgerd/{name}" for name in beside}
    assert sorted(packages_in_order()) == sorted(found)
    assert all(f"`ledgerd/{name}`" in ARCHITECTURE for name in beside)


def test_documented_package_order_matches_the_import_contracts() -> None:
    contracts = ConfigParser()
    contracts.read(ROOT / ".importlinter")
    layers = {each.get("name"): each.get("layers", "").strip().splitlines() for each in contracts.values()}
    libraries = [name for name in layers["Dependencies point down"] if name != "ledgerd"]
    packages = [f"ledgerd/{name}" for layer in layers["The packages of ledgerd"] for name in layer.split(" | ")]
    assert packages_in_order() == [*packages, *libraries]


def test_generated_tables_match_the_code() -> None:
    assert [named(page) for page in outdated_pages()] == [], "run ./scripts/make-reference"
    pages = [ROOT / "README.md", *DOCS.rglob("*.md")]
    blocks = [block[2] for page in pages for block in GENERATED.finditer(page.read_text())]
    assert sorted(blocks) == sorted(GENERATORS)


def test_pages_are_in_sections_and_have_unique_names() -> None:
    assert [path.name for path in DOCS.glob("*.md")] == ["README.md"]
    names = Counter(path.name for path in DOCS.glob("*/*.md") if path.name != "README.md")
    assert [name for name, count in names.items() if count > 1] == []


def test_user_pages_mention_no_release_numbers() -> None:
    """What differs between releases belongs in the upgrade notes, or with the stored data."""
    history = ("docs/adr/", "docs/spec/", "docs/develop/architecture", "docs/develop/benchmarks")
    exempt = (*history, "docs/operate/release-notes", "docs/reference/stored-data")
    number = re.compile(r"\breleases? (?:up to )?[01]\.\d|(?<![\w.])(?:0\.1|1\.\d)\.0(?!\.?\d)", re.IGNORECASE)
    texts = {named(path): path.read_text() for path in DOCS.rglob("*.md") if not named(path).startswith(exempt)}
    texts["README.md"] = (ROOT / "README.md").read_text().partition("\n## Speed\n")[0]
    assert [(name, match) for name, text in texts.items() for match in number.findall(" ".join(text.split()))] == []


def test_decision_records_are_named_after_their_titles_and_listed() -> None:
    index = (DOCS / "adr" / "README.md").read_text()
    for path in DOCS.glob("adr/0*.md"):
        number, title = path.read_text().splitlines()[0].removeprefix("# ").split(": ", 1)
        words = re.findall(r"[a-z0-9]+", title.lower().replace("'", ""))
        assert path.stem == "-".join([number, *words])
        assert f"| [{number}]({path.name}) | {title} |" in index


def headings_of(path: Path) -> set[str]:
    return {title.replace("`", "") for title in re.findall(r"^#+ (.+)$", path.read_text(), flags=re.MULTILINE)}


def test_cited_sections_of_the_manual_exist() -> None:
    """Alerts, errors, the doctor, pages and comments name a section by its title or its anchor."""
    headings = {named(path): headings_of(path) for path in DOCS.rglob("*.md")}
    citation = re.compile(r'(docs/[\w/-]+\.md)(?:, \\?"([^"\\]+)\\?"|#([\w-]+)|, ([A-Z][^."\n]+)[."])')

    def anchor_of(title: str) -> str:
        return re.sub(r"[^\w-]", "", "-".join(title.lower().split()))

    def without_line_breaks(source: str) -> str:
        comments_joined = re.sub(r"\n *(?:#|//|\*) ", " ", source)
        return re.sub(r'(?<=[^"] )"\n *f?"', "", comments_joined)

    files = [path for path in tracked_files() if path.suffix != ".md" and not named(path).startswith("tests/")]
    cited = [
        (named(path), page, "".join(forms))
        for path in files
        for page, *forms in citation.findall(without_line_breaks(path.read_text(errors="replace")))
    ]
    examples = {"docs/monitoring/alerts.yml", "ledgerd/doctor/link_findings.py", "ledgerd/pairs/comparison.py"}
    assert examples <= {name for name, _, _ in cited}
    missing = [each for each in cited if anchor_of(each[2]) not in map(anchor_of, headings.get(each[1], ()))]
    assert missing == []


def bounds_of(kind: type[Wire]) -> dict[str, tuple[int | None, int | None]]:
    """Return the bounds of the integer fields of a struct."""
    info = msgspec.inspect.type_info(kind)
    assert isinstance(info, msgspec.inspect.StructType)
    return {f.name: (f.type.ge, f.type.le) for f in info.fields if isinstance(f.type, msgspec.inspect.IntType)}


@pytest.mark.parametrize(
    "kind",
    [
        cdr.CallRecord,
        cdr.Energy,
        cdr.Reading,
        streaming_session.Stream,
        streaming_session.Shown,
        streaming_session.StreamQuality,
    ],
    ids=lambda kind: kind.__name__,
)
def test_the_api_document_has_the_bounds_of_a_record(kind: type[Wire]) -> None:
    schema = json.loads(openapi_document(SETTLEMENT_API))["components"]["schemas"][kind.__name__]
    found = {name: schema["properties"][name] for name in bounds_of(kind)}
    assert {name: (s.get("minimum"), s.get("maximum")) for name, s in found.items()} == bounds_of(kind)
