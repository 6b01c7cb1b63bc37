"""The configurations, their document and the adapters name the same fields."""

import re
from pathlib import Path

import pytest

from ledgerd.cdr.platforms.registry import Adapters
from tests.kits.manual import read_page, read_section

ROOT = Path(__file__).parents[3]
CONFIG, INCLUDE, ACC, REPORTS, CALLS = (
    (ROOT / "docs" / "kamailio" / f"{name}.cfg").read_text()
    for name in ("kamailio", "ledger", "kamailio-acc", "vq-reports", "calls")
)
DOCUMENT = read_page("kamailio")
FIELDS = read_section("cdr-fields", "Kamailio")
VOICE_METRICS = (ROOT / "docs" / "connect" / "voice-metrics.md").read_text()
ARRANGED = (ROOT / "docs" / "connect" / "calls.md").read_text()


UNPREFIXED = INCLUDE.replace("ledger_", "").replace("LEDGER_", "")


def cdr_fields() -> list[str]:
    """Return the fields that ledger.cfg copies from dialog variables. test_existing_proxy.py checks the others."""
    routes = UNPREFIXED.partition("route[CALL_FIELDS]")[2]
    fields = re.findall(r'\$var\(field\) = "(\w+)"; \$var\(text\) = (?:"" \+ )?\$dlg_var\(\1\);', routes)
    assert len(fields) == len(set(fields)) == routes.count("route(ADD_FIELD);")
    return fields


def documented() -> set[str]:
    """Return every name in the first column of the document's tables."""
    first = [line.split("|")[1] for line in FIELDS.splitlines() if line.startswith("|")]
    return {name for cell in first for name in re.findall(r"`([a-z0-9_]+)`", cell)}


def test_every_field_is_documented():
    """A field added to the configuration needs its row."""
    assert set(cdr_fields()) - documented() == set()


def test_include_uses_only_prefixed_names():
    code = re.sub(r"(?m)^ *#(?!!).*", "", INCLUDE)
    pattern = r"\b(?:(?:dlg_var|var|avp|sht|shv|mqv)\(|(?<!event_)route[\[(]|define |name=|mq_\w+\(\")(\w+)"
    names = set(re.findall(pattern, code))
    assert len(names) > 100
    assert {name for name in names if not name.startswith(("ledger_", "LEDGER_"))} == set()


def test_include_overrides_no_setting():
    """It only adds to lists, and configures the dialog module if it has loaded that itself.

    The authority for HTTPS is set only if the user defines it.
    """
    conditional = re.compile(r"(?ms)^#!(?:ifndef MOD_dialog|ifdef LEDGER_CA_FILE)\n.*?^#!endif")
    parameters = set(re.findall(r'modparam\("(\w+)", "(\w+)"', conditional.sub("", INCLUDE)))
    assert parameters == {("htable", "htable"), ("mqueue", "mqueue"), ("rtimer", "timer"), ("rtimer", "exec")}
    assert re.findall(r"(?m)^\w+ *=.*", INCLUDE) == []
    assert re.findall(r'(?m)^loadmodule "(\w+)', INCLUDE) == re.findall(r"#!ifndef MOD_(\w+)\nloadmodule", INCLUDE)


def test_every_field_is_set_somewhere():
    """A dialog variable that nothing sets would be null for ever."""
    set_by_script = set(
        re.findall(r"\$dlg_var\((\w+)\) =", UNPREFIXED + CONFIG + CALLS + DOCUMENT.replace("ledger_", ""))
    )
    assert set(cdr_fields()) - set_by_script == set()


@pytest.mark.parametrize("config", [CONFIG, INCLUDE, ACC, REPORTS, CALLS])
def test_every_local_setting_is_documented(config):
    """What kamailio-local.cfg may define is in the document. Kamailio and calls.cfg define the excluded names."""
    settings = set(
        re.findall(r"^#!ifndef (?!MOD_|CALLS_REPORTS_DIALOG_EVENTS|LEDGER_OWN_POLLING)(\w+)", config, re.MULTILINE)
    )
    assert settings == {name for name in settings if name in DOCUMENT + VOICE_METRICS + ARRANGED}


def test_accounting_by_transaction_is_documented():
    """Each field that kamailio-acc.cfg adds has its row; so have those that acc writes by itself."""
    found = re.search(r'"acc_extra", "([^"]+)"', ACC)
    assert found
    section = read_section("cdr-fields", "Kamailio by transaction")
    first = " ".join(line.split("|")[1] for line in section.splitlines() if line.startswith("|"))
    written = {"time", "method", "from_tag", "to_tag", "callid", "sip_code", "sip_reason"}
    assert set(re.findall(r"`(\w+)`", first)) == written | {pair.partition("=")[0] for pair in found[1].split(";")}


def test_attempts_and_delivery_are_the_same_in_both_configurations():
    """One text, in two files that each can be tried alone. Only ledger.cfg can keep its queue on disk."""
    acc, include = (
        dict(re.findall(r"(?ms)^route\[(\w+)\] \{(.*?)^\}", text.partition("# These routes watch")[2]))
        for text in (ACC, UNPREFIXED.replace(r"Prefer: respond-async\r\n", ""))
    )
    different = {name for name, body in acc.items() if body != include[name]}
    assert len(acc) > 10
    assert "Prefer: respond-async" in INCLUDE
    assert different == {"QUEUE_ATTEMPT", "CDR_WORKER", "CDR_BATCH", "CDR_KEEP"}


@pytest.mark.parametrize("config", [INCLUDE, ACC])
def test_no_cdr_reaches_a_command_line_or_the_log(config):
    lines = re.findall(r"(?m)^.*(?:xlog\(|command\) = )(?:.*\n +\+)*.*", config.replace("ledger_", ""))
    names = set(re.findall(r"\$\(?var\((\w+)\)(?!\{s\.len)", "".join(lines)))
    assert "code" in names
    assert names <= {"command", "path", "files", "restored", "code", "count", "index", "wait_s", "before_s"}


@pytest.mark.parametrize("config", [CONFIG, INCLUDE, ACC, REPORTS])
def test_every_ingest_path_names_an_adapter(config):
    paths = re.findall(r"/v1/ingest/([a-z-]+)", config)
    assert paths
    assert set(paths) <= set(Adapters().by_name)


def delivery(code: int, config: str = UNPREFIXED, name: str = "CDR_POST") -> str:
    """Return what a configuration does with an answer: ``again``, ``singly`` or ``done``; ``code`` as it has it."""
    route = config.partition(f"route[{name}] {{")[2].partition("\n}\n")[0]
    condition = re.findall(r"if \((\$var\(code\).*)\) \{", route)[0]
    expression = condition.replace("$var(code)", str(code)).replace("||", "or").replace("&&", "and")
    assert re.fullmatch(r"[0-9 ()<>=!andor]+", expression)
    if eval(expression):
        return "again"
    return "singly" if code > 299 else "done"


def test_only_what_is_about_the_cdr_is_a_dead_letter():
    """A wrong token or address, which a person mends, must not cost a CDR; nor must libcurl's small numbers."""
    codes = [*range(100), *range(100, 600)]
    found = {way: [code for code in codes if delivery(code) == way] for way in ("singly", "done")}
    assert found == {"singly": [400, 422], "done": list(range(200, 300))}
    # Reports have no file to which they could go instead.
    assert [code for code in codes if delivery(code) != delivery(code, REPORTS, "REPORT_POST")] == [409, 413]


def test_the_queue_is_drained_in_batches():
    """Up to 50 CDRs are one post, a JSON array, and the worker stays within Kamailio's default of 100 iterations."""
    worker, batch = (UNPREFIXED.split(f"route[{name}] {{")[1].split("\n}\n")[0] for name in ("CDR_WORKER", "CDR_BATCH"))
    assert "while ($var(count) < 50 &&" in batch
    assert '$var(body) = $var(list) + $var(separator) + $mqv(cdrs) + "]";' in batch
    assert UNPREFIXED.count('mq_fetch("cdrs")') == 1
    assert "while ($var(posts) < 99 &&" in worker
