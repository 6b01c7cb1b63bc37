"""``ledgerctl report``: writes a member's monthly report as PDF, CSV and signed JSON.

Source: docs/operate/service-levels.md, "The monthly report".
"""

from pathlib import Path
from typing import Annotated

import typer

from ledger.errors import ConfigError
from ledger.genesis import chain_id_of
from ledger.util.time_units import DAY_MS
from ledgerd.base.runtime.keyfile import read_key
from ledgerd.base.schemas.levels import MonthResults
from ledgerd.cli.common.options import NodeAccessOptions, expand_option_classes
from ledgerd.cli.common.output import print_line, write_new_file
from ledgerd.cli.ctl.rules.level import fetch_genesis, fetch_month
from ledgerd.cli.ctl.signing import SubmitKeyFile
from ledgerd.governance.governance import TransactionSubmitter
from ledgerd.governance.levels.energy_sources import describe_without_records
from ledgerd.governance.levels.established import Judge, describe_doubt
from ledgerd.governance.levels.report_file import (
    BlockProof,
    Report,
    heights_to_prove,
    read_report_file,
    sign_report,
    verify_report,
)
from ledgerd.governance.levels.report_pdf import report_pdf
from ledgerd.governance.levels.report_tables import report_csv
from ledgerd.governance.levels.results import describe_range, describe_result
from ledgerd.governance.levels.tally import month_of
from ledgerd.remote.api_client import ApiFault, Client
from ledgerd.remote.exported_chain import open_export


@expand_option_classes
def report(
    month: Annotated[str, typer.Argument(metavar="YYYY-MM", help="The month in which the calls were set up (UTC).")],
    key: SubmitKeyFile,
    out: Annotated[Path, typer.Option(metavar="DIR", help="Directory for the three files.")] = Path(),
    is_forced: Annotated[bool, typer.Option("--force", help="Replace existing files.")] = False,
    *,
    node: NodeAccessOptions,
) -> None:
    """Write your monthly report on calls, service levels and energy: a PDF, a CSV file and signed JSON.

    Example: ledgerctl report 2027-01
    """
    client = node.client()
    # Development keys are accepted: only development chains have them.
    signer = TransactionSubmitter([client], read_key(key, is_dev=True), role="submit")
    member_id = signer.member_id
    paths = [out / f"{member_id}-{month}.{extension}" for extension in ("pdf", "csv", "json")]
    if not is_forced and (existing := [path for path in paths if path.exists()]):
        raise ConfigError("already exists", where=str(existing[0]), hint="Choose another --out, or use --force")
    results = fetch_month(client, month, member_id, where="YYYY-MM")
    if month_of(results.to_time_ms // DAY_MS) < month:
        raise ConfigError("the chain has not reached this month", where="YYYY-MM", actual=month)
    genesis = fetch_genesis(client)
    key_id = signer.key.key_id.hex()
    key_proof = client.get(f"/v1/state?key=key/{key_id}")
    blocks = _prove_blocks(client, results, key_proof["final"]["header"]["height"])
    signed = sign_report(Report(chain_id_of(genesis).hex(), member_id, key_id, results), signer.key, key_proof, blocks)
    # A report that its recipient would reject is not written.
    verify_report(read_report_file(signed), genesis)
    try:
        assumptions = client.get(f"/v1/energy?month={month}&member={member_id}")["assumptions"]
    except ApiFault:
        # The node is of an earlier release, or has no records table.
        assumptions = describe_without_records(genesis)
    judge = Judge.of_month(genesis, results)
    pdf = report_pdf(results, genesis, assumptions, paths[-1].name)
    contents = pdf, report_csv(results, judge, assumptions), signed
    try:
        out.mkdir(parents=True, exist_ok=True)
    except OSError as error:
        raise ConfigError(f"cannot be created: {error.strerror}", where=str(out)) from None
    for path, data in zip(paths, contents, strict=True):
        write_new_file(str(path), data, force=is_forced)
    for level in results.levels:
        (result,) = level.members
        print_line(f"{level.name}: {judge.verdict(level, result)}: {describe_result(level.max_ppm, result)}")
    for doubt in judge.doubts(results.levels):
        print_line(describe_doubt(doubt))
    print_line(describe_range(results))
    print_line(f"Wrote {', '.join(map(str, paths))}")


def _prove_blocks(client: Client, results: MonthResults, final_height: int) -> list[BlockProof]:
    """Return the proofs that the blocks which a report names are in the history of a final block."""
    counted, votes = heights_to_prove(results)
    proofs = []
    for height in sorted(counted | votes):
        (sealed,) = client.get(f"/v1/light/headers?from={height}&count=1")["headers"]
        proof = BlockProof(sealed["header"], [])
        if height < final_height:
            proof.path = client.get(f"/v1/light/history?height={height}&size={final_height}")["path"]
        if height in votes:
            with open_export(client, height, height) as source:
                proof.transaction = (next(source.blocks()).transactions[0] or b"").hex()
        proofs.append(proof)
    return proofs
