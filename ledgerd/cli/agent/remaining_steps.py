"""The steps that ``ledgerctl connect`` leaves to the operator: lines for the proxy, and a drop-in for the unit.

Source: docs/connect/kamailio.md, "An existing proxy".
"""

import grp
import os
import pwd
import shlex
import stat
from collections.abc import Iterator, Mapping, Sequence
from contextlib import suppress
from pathlib import Path
from typing import Any, Final, NamedTuple
from urllib.parse import urlsplit

from ledgerd.agent.discovery.include_checks import INCLUDE_NAME
from ledgerd.agent.discovery.source import CallSource, Posting
from ledgerd.cli.agent.destination import Destination
from ledgerd.cli.common.output import print_line
from ledgerd.cli.common.plain_node import home_option
from ledgerd.setup.carrier_location import DEFAULT_NODE_HOME, PACKAGED_HOME

KAMAILIO_PACKAGES: Final = (
    "kamailio-extra-modules kamailio-utils-modules kamailio-json-modules kamailio-sqlite-modules sqlite3"
)
WRITABLE_BY_UNITS: Final = (Path("/var/spool/kamailio"), Path("/var/spool/opensips"))
"""The ``ReadWritePaths`` of the supplied units."""
UNITS: Final = Path("/etc/systemd/system")
_LOOPBACK: Final = frozenset({"127.0.0.1", "localhost", "::1"})


class Step(NamedTuple):
    """An instruction, and the lines to type or paste."""

    text: str
    lines: Sequence[str] = ()


def print_steps(source: CallSource, destination: Destination, *, is_changed: bool) -> None:
    """Print what the operator still has to do. Raises ConfigError.

    is_changed: whether the destination's configuration has just been changed.
    """
    steps = [*_ledger_steps(source, destination, is_changed=is_changed)]
    if source.posting is not None:
        steps += _proxy_steps(source.posting, destination)
    if steps and destination.node is not None:
        command = f"ledgerctl records{home_option(destination.node.home)}"
        steps.append(Step("After the next call, look at its record:", [command]))
    for number, step in enumerate(steps, 1):
        print_line(f"\n{number}. {step.text}")
        for line in step.lines:
            print_line(f"       {line}")


def _ledger_steps(source: CallSource, destination: Destination, *, is_changed: bool) -> Iterator[Step]:
    if destination.is_separate_agent:
        return
    unit = destination.unit
    present = _read_drop_ins(unit)
    drop_in = [line for line in _drop_in(source, destination.config.parent) if line not in present]
    if drop_in:
        yield Step(f"Let ledgerd use these files. Run systemctl edit {unit}, and add:", ["[Service]", *drop_in])
    # A service applies its sources by itself.
    if drop_in or (is_changed and destination.node is not None):
        yield _restart_step(destination)


def _restart_step(destination: Destination) -> Step:
    # The supplied unit runs only the node in the default directory, which may be another producer.
    if destination.node is not None and destination.node.home != DEFAULT_NODE_HOME:
        return Step("Restart the node that runs as:", [f"ledgerd --config {shlex.quote(str(destination.config))}"])
    return Step("Restart ledgerd:", [f"systemctl restart {destination.unit}"])


def _read_drop_ins(unit: str) -> list[str]:
    with suppress(OSError):
        files = (UNITS / f"{unit}.service.d").glob("*.conf")
        return [line.strip() for file in files for line in file.read_text(errors="replace").splitlines()]
    return []


def _drop_in(source: CallSource, home: Path) -> list[str]:
    """Return what a unit lacks to use the files of a source, if ledgerd runs as another user than their owner."""
    if home not in {DEFAULT_NODE_HOME, PACKAGED_HOME} and home.stat().st_uid == 0:
        return []
    spool = source.proxy_files.spool.parent if source.proxy_files is not None else None
    # The agent empties a proxy's spool, and moves the files of a watched directory.
    written = [*_watched(source.watch, "directory"), *filter(None, [spool])]
    paths = [*written, *(each for file in _watched(source.watch, "follow") for each in (file, file.parent))]
    groups = {
        group for path in paths if (group := _missing_group(path, home.stat().st_uid, is_written=path in written))
    }
    read_only = {str(path) for path in written if path not in WRITABLE_BY_UNITS}
    options = {"SupplementaryGroups": groups, "ReadWritePaths": read_only}
    return [f"{name}={shlex.join(sorted(values))}" for name, values in options.items() if values]


def _watched(watch: Mapping[str, Mapping[str, Any]], option: str) -> list[Path]:
    return [Path(table[option]) for table in watch.values() if option in table]


def _missing_group(path: Path, user_id: int, *, is_written: bool) -> str:
    """Return the group of a file, if a user needs it and does not have it. It is never root's."""
    with suppress(OSError, KeyError):
        status = path.stat()
        user = pwd.getpwuid(user_id)
        is_open_to_all = status.st_mode & (stat.S_IWOTH if is_written else stat.S_IROTH)
        is_member = status.st_gid in os.getgrouplist(user.pw_name, user.pw_gid)
        if status.st_gid and not (is_open_to_all or is_member or status.st_uid == user_id):
            return grp.getgrgid(status.st_gid).gr_name
    return ""


def _proxy_steps(posting: Posting, destination: Destination) -> Iterator[Step]:
    folder = posting.file.absolute().parent
    settings, certificate = _settings(posting, destination, folder / "ledger-ca.pem")
    if posting.edits:
        include = shlex.quote(str(folder / INCLUDE_NAME))
        yield Step(
            f"Install the modules and {INCLUDE_NAME}:",
            [
                f"apt-get install {KAMAILIO_PACKAGES}",
                f"ledgerctl template kamailio/{INCLUDE_NAME} > {include}",
                f"chmod 644 {include}",
            ],
        )
    elif not settings:
        return
    if certificate is not None:
        copy = shlex.join(["install", "-m", "644", str(certificate), str(folder / "ledger-ca.pem")])
        yield Step("Let Kamailio trust the certificate of ledgerd:", [copy])

    if not posting.edits:
        yield Step(f"Set these in {posting.file}, in place of any that it has:", settings)
    # From the bottom up, so that the line numbers remain valid.
    for edit in sorted(posting.edits, key=lambda edit: (edit.line.file, -edit.line.number)):
        place = f"In {edit.line.file}, above line {edit.line.number}, `{edit.line.text}`, add:"
        yield Step(place, [*(settings if edit.has_settings else ()), *edit.added])
    with_token = next((edit.line.file for edit in posting.edits if edit.has_settings), posting.file)
    yield Step(
        "Protect the token, check the configuration, and restart Kamailio:",
        [
            shlex.join(["chown", "root:kamailio", str(with_token)]),
            shlex.join(["chmod", "640", str(with_token)]),
            shlex.join(["kamailio", "-c", "-f", str(posting.file)]),
            "systemctl restart kamailio",
        ],
    )


def _settings(posting: Posting, destination: Destination, ca_file: Path) -> tuple[list[str], Path | None]:
    """Return the definitions that the proxy lacks, and the certificate that it must then have in ``ca_file``."""
    path = f"/v1/ingest/{posting.source}"
    certificate = None
    if destination.is_separate_agent:
        values = {"INGEST_URL": f"http://127.0.0.1:8090{path}", "INGEST_TOKEN": "one of the agent's tokens"}
        values = values if posting.edits else {}
    elif destination.accepts(posting.token) and _may_reach(posting.url, destination):
        values = {}
    else:
        intake = destination.open_intake()
        certificate = intake.certificate
        values = {"INGEST_URL": intake.url + path, "INGEST_TOKEN": intake.token}
    lines = [f'#!define {posting.prefix}{name} "{value}"' for name, value in values.items()]
    return [*lines, *([f'#!define LEDGER_CA_FILE "{ca_file}"'] if certificate else ())], certificate


def _may_reach(url: str, destination: Destination) -> bool:
    """Return False if a URL is on this machine, but not one of the destination's. Other names cannot be judged."""
    with suppress(ValueError):
        parts = urlsplit(url)
        return parts.hostname not in _LOOPBACK or (parts.scheme, parts.port) in destination.ports
    return False
