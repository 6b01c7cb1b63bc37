"""``ledgerctl archive``: writes a node's final blocks to compressed files with proofs."""

import tempfile
from pathlib import Path
from typing import Annotated

import typer

from ledger.errors import InvalidProof, StoreDamaged
from ledger.genesis import GENESIS_BYTES_MAX, Genesis, chain_id_of, genesis_from_json
from ledger.storage.durable_files import disk_errors
from ledger.texts import Setting, Text
from ledgerd.audit.archive.archive_file import ArchiveReader, Span, archive_name, count_complete_files, span_of_file
from ledgerd.audit.archive.storage import ArchiveStorage, check_chain_id, open_storage
from ledgerd.audit.archive.verify import verify_archive
from ledgerd.cli.common.options import LOCAL_URL, Url
from ledgerd.cli.common.output import read_file
from ledgerd.remote import Client


def archive(
    target: Annotated[str, typer.Argument(help="A directory, or an object store such as s3://bucket/path.")],
    genesis: Annotated[
        str, typer.Option("--genesis", metavar="FILE", help="Trusted genesis file. [default: the node's]")
    ] = "",
    url: Url = LOCAL_URL,
    check: Annotated[
        bool, typer.Option("--check", help="Verify existing files too, and replace damaged ones.")
    ] = False,
) -> None:
    """Write final blocks to compressed files of 1,024 blocks each, which ledger-verify can check individually.

    Run the same command again to add newer blocks; existing files are kept.
    """
    storage = open_storage(target)
    client = Client(url)
    if genesis:
        trusted = genesis_from_json(read_file(genesis, bytes_max=GENESIS_BYTES_MAX), where=genesis)
    else:
        trusted = genesis_from_json(client.get_bytes("/v1/genesis"), where=f"{client.url}/v1/genesis")
    status = client.get("/v1/status")
    final_height = status["final"]["height"]
    first_height = status["first_height"]
    all_spans = [span_of_file(chain_id_of(trusted), number) for number in range(count_complete_files(final_height))]
    spans = [span for span in all_spans if span.first_height >= first_height]
    made = 0
    with tempfile.TemporaryDirectory(prefix="ledgerctl-archive-") as work:
        for number, span in enumerate(spans, len(all_spans) - len(spans)):
            if storage.exists(archive_name(span)) and _is_intact(storage, span, trusted if check else None):
                continue
            sentence = _fetch_file(client, number, span, trusted, storage, Path(work))
            typer.echo(f"{storage.location_of(archive_name(span))}: {sentence}")
            made += 1
    if len(spans) < len(all_spans):
        last_skipped = all_spans[-len(spans) - 1].last_height
        todo = "run this again after its backfill" if status.get("backfill") else "use a node that has all blocks"
        typer.echo(
            f"skipped blocks 1 to {last_skipped:,}, because the node's first block is {first_height:,}; {todo}",
            err=True,
        )
    if not spans:
        typer.echo(
            (f"nothing to archive yet: the latest final block is {final_height:,}, and each file holds 1,024 blocks"),
            err=True,
        )
    else:
        typer.echo(
            f"archive files in {target}: {made} new, {len(spans)} in total, up to block {spans[-1].last_height:,}",
            err=True,
        )
        typer.echo(f"chain {chain_id_of(trusted).hex()}", err=True)


def _is_intact(storage: ArchiveStorage, span: Span, genesis: Genesis | None) -> bool:
    """Return whether an existing archive file is intact. Without a genesis, only the end of the file is checked.

    Returns False for a damaged file, which the caller then replaces. Without a genesis, raises StoreDamaged or
    InvalidProof instead. Raises LedgerError for a file of another chain, which must not be replaced.
    """
    try:
        with storage.open_archive(archive_name(span)) as found:
            check_chain_id(found, span.chain_id)
            if genesis is None:
                # The proof is at the end of the file, so a truncated file has none.
                found.proof()
            else:
                verify_archive(found, genesis)
    except (StoreDamaged, InvalidProof) as error:
        if genesis is None:
            error.replace_hint(Text("Run the same command with ", Setting("check"), " to replace damaged files"))
            raise
        # The hint is not needed: the file is replaced now.
        error.replace_hint(Text())
        typer.echo(f"replaced: {error.sentence()}", err=True)
        return False
    return True


def _fetch_file(client: Client, number: int, span: Span, genesis: Genesis, storage: ArchiveStorage, work: Path) -> str:
    """Fetch an archive file from the node, verify and store it; return a sentence about it. Raises LedgerError."""
    name = archive_name(span)
    draft = storage.draft_path(name, work)
    try:
        with disk_errors(draft), client.stream_body(f"/v1/archive/{number}") as pieces, draft.open("wb") as file:
            file.writelines(pieces)
        with draft.open("rb") as file:
            report = verify_archive(ArchiveReader(file, name=f"{client.url}/v1/archive/{number}"), genesis)
        storage.put(draft, name)
    finally:
        draft.unlink(missing_ok=True)
    return report.sentence()
