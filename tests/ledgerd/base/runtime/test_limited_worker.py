"""No uploaded table is parsed in the process of the service."""

import resource
import tempfile
import zipfile
from datetime import date
from types import SimpleNamespace

import pytest

from ledger.errors import InputError
from ledgerd.carrier.assurance.traffic.exchange_rate_files import read_reference_rates
from ledgerd.carrier.billing.corrections.corrections import read_changes
from ledgerd.carrier.settlement.agreements import proposal, rates

NAMESPACE = "urn:oasis:names:tc:opendocument:xmlns"
PROPOSED = SimpleNamespace(holidays=(), timezone="")
AGREED = SimpleNamespace(currency="EUR", rounding=SimpleNamespace(is_up=False, places=4))
READERS = {
    "exchange rates": (
        [["Date", "USD"], ["2020-12-24", "1.1"]],
        lambda path: read_reference_rates(path.name, path.read_bytes(), date(2020, 1, 1)),
    ),
    "corrections": ([["call_id", "seconds"], ["a@b", "61"]], lambda path: read_changes(path, "correct")),
    "offer": ([["prefix", "rate"], ["33", "0.1"]], lambda path: proposal._read_deck(path, "EUR", PROPOSED).rows),
    "notice": ([["prefix", "rate"], ["33", "0.1"]], lambda path: rates._read_rates(path, AGREED, is_complete=True)[0]),
}


def write_sheet(path, rows, *, has_far_cell):
    def row(cells, before=""):
        texts = (f'<table:table-cell office:value-type="string"><text:p>{c}</text:p></table:table-cell>' for c in cells)
        return f"<table:table-row>{before}{''.join(texts)}</table:table-row>"

    table = "".join(map(row, rows))
    if has_far_cell:
        table += '<table:table-row table:number-rows-repeated="1048573"><table:table-cell/></table:table-row>'
        table += row([" "], '<table:table-cell table:number-columns-repeated="41"/>')
    names = " ".join(f'xmlns:{name}="{NAMESPACE}:{name}:1.0"' for name in ("office", "table", "text"))
    body = f'<office:spreadsheet><table:table table:name="sheet">{table}</table:table></office:spreadsheet>'
    with zipfile.ZipFile(path, "w") as archive:
        archive.writestr("mimetype", "application/vnd.oasis.opendocument.spreadsheet")
        archive.writestr("META-INF/manifest.xml", f'<manifest:manifest xmlns:manifest="{NAMESPACE}:manifest:1.0"/>')
        content = f"<office:document-content {names}><office:body>{body}</office:body></office:document-content>"
        archive.writestr("content.xml", content)
    return path


@pytest.mark.slow
@pytest.mark.cold_readers
@pytest.mark.parametrize("kind", READERS)
def test_a_far_cell_costs_only_the_worker_its_memory(kind, tmp_path, monkeypatch):
    rows, read = READERS[kind]
    (text := tmp_path / "table.csv").write_text("".join(",".join(row) + "\n" for row in rows))
    assert read(write_sheet(tmp_path / "table.ods", rows, has_far_cell=False)) == read(text) != []

    (temporary := tmp_path / "temporary").mkdir()
    monkeypatch.setattr(tempfile, "tempdir", str(temporary))
    monkeypatch.setenv("TMPDIR", str(temporary))
    monkeypatch.setattr("ledgerd.base.runtime.limited_worker.MEMORY_BYTES_MAX", 300 * 10**6)
    peak_kib = resource.getrusage(resource.RUSAGE_SELF).ru_maxrss
    with pytest.raises(InputError, match=r"far\.ods: the file cannot be read within 300 MB"):
        read(write_sheet(tmp_path / "far.ods", rows, has_far_cell=True))
    assert resource.getrusage(resource.RUSAGE_SELF).ru_maxrss < peak_kib + 100_000
    assert not list(temporary.iterdir())
