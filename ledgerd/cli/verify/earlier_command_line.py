"""``ledger-verify TARGET`` without a subcommand: the command line of earlier releases, which scripts still use.

The target and the options determine the subcommand. ``--help`` only shows the subcommands.
"""

from __future__ import annotations

from typing import Annotated

import typer

from ledger.errors import ConfigError
from ledgerd.cli.common.ca_file import add_ca_file_option
from ledgerd.cli.common.carrier_defaults import tokens_for
from ledgerd.cli.common.command_groups import Command, Version
from ledgerd.cli.common.input_protection import protect_input_files
from ledgerd.cli.common.options import TokenFile, read_token, refuse_unused_options
from ledgerd.cli.verify import subcommands
from ledgerd.cli.verify.subcommands import (
    ArchivePlace,
    Dask,
    GenesisFile,
    Jobs,
    JsonFile,
    Keys,
    Resume,
    SaveCheckpoint,
    Since,
)
from ledgerd.cli.verify.target_detection import is_archive, is_note, is_receipt, is_url
from ledgerd.cli.verify.trust_anchor import add_chain_id_option
from ledgerd.cli.verify.verdict import MaxAge

app = typer.Typer(add_completion=False, rich_markup_mode=None, pretty_exceptions_enable=False)


@app.command(cls=Command)
def verify(
    targets: Annotated[list[str], typer.Argument(metavar="TARGET")],
    genesis: GenesisFile = None,
    since: Since = None,
    full: Annotated[bool, typer.Option("--full")] = False,
    save_checkpoint: SaveCheckpoint = None,
    compare: Annotated[bool, typer.Option("--compare")] = False,
    keys: Keys = None,
    json_file: JsonFile = None,
    jobs: Jobs = None,
    dask: Dask = None,
    resume: Resume = None,
    archive: ArchivePlace = "",
    reference: Annotated[bool, typer.Option("--reference")] = False,
    max_age: MaxAge = "",
    token_file: TokenFile = "",
    _version: Version = False,
) -> None:
    """Check whatever the target is."""
    from ledgerd.client.default_tokens import use_default_tokens

    with use_default_tokens(tokens_for(list(filter(is_url, targets)), None, read_token("", token_file))):
        of_chains: dict[str, object] = {"--save-checkpoint": save_checkpoint, "--resume": resume, "--dask": dask}
        of_blocks = of_chains | {"--archive": archive, "--max-age": max_age}
        if compare:
            refuse_unused_options(
                "--compare always starts from genesis", {"--since": since, "--key": keys, **of_chains}
            )
            refuse_unused_options(
                "--compare only requests proofs from the nodes",
                {"--reference": reference, "--full": full, "--archive": archive},
            )
            subcommands.compare(targets, genesis, json_file, max_age)
        if len(targets) != 1:
            raise ConfigError(
                "only one target is allowed", where="TARGET", hint="Use --compare to compare several nodes"
            )
        target = targets[0]
        if reference:
            refuse_unused_options("the reference implementation cannot resume an audit", {"--resume": resume})
            refuse_unused_options("the reference implementation runs on one machine", {"--dask": dask})
            refuse_unused_options("the reference implementation does not support signed notes", {"--key": keys})
            if since or save_checkpoint:
                raise ConfigError("the reference implementation does not support checkpoints", where="--reference")
            subcommands.reference(target, genesis, json_file, archive, max_age)
        if is_receipt(target):
            refuse_unused_options(
                "the target is a receipt, not a chain", {"--since": since, "--key": keys, **of_blocks}
            )
            subcommands.receipt(target, genesis, json_file)
        if is_archive(target):
            refuse_unused_options("an archive is verified on its own", {"--since": since, "--key": keys, **of_blocks})
            subcommands.archive(target, genesis, json_file)
        if is_note(target):
            refuse_unused_options("the target is a signed note, not a chain", of_blocks)
            subcommands.note(target, genesis, since, keys, json_file)
        refuse_unused_options("the target is a chain, not a signed note", {"--key": keys})
        if is_url(target) and since and not full:
            refuse_unused_options(
                "only proofs are requested; use --full to audit blocks", {"--resume": resume, "--dask": dask}
            )
            refuse_unused_options("old blocks are fetched from the node", {"--archive": archive})
            subcommands.consistency(target, since, genesis, save_checkpoint, json_file, max_age)
        subcommands.chain(
            path_or_url=target,
            genesis=genesis,
            since=since,
            save_checkpoint=save_checkpoint,
            json_file=json_file,
            jobs=jobs,
            dask=dask,
            resume=resume,
            archive=archive,
            max_age=max_age,
        )


add_chain_id_option(app)
add_ca_file_option(app)
protect_input_files(app)
