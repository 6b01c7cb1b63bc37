"""Compiles the rules of a chain: modules, versions, parameters and tables, as genesis names them.

All nodes must reach the same verdict on every record. So a node refuses a chain with rules that it would compute
differently: an unknown module or version, other conformance vectors, another table, an unknown parameter.

Source: docs/spec/rules.md.
"""

from collections.abc import Mapping, Sequence
from functools import cache
from hashlib import sha256
from importlib.resources import files
from types import MappingProxyType
from typing import Annotated, Any, Final

import msgspec

from ledger.cdr import CallRecord, record_type_of_json
from ledger.codec import VERSION_MAX, encode
from ledger.compiled import SOURCES, load_compiled, why_uncompiled
from ledger.errors import ConfigError, EncodingError
from ledger.genesis import RulePin, RuleSetPin, TablePin, rule_set_id_of
from ledger.models.tables import BASES, NO_BASIS, TABLES, verify_tables
from ledger.readable_json import from_readable
from ledger.rules import call_shape, energy, levels, limits, streaming, voice_quality
from ledger.rules.base import Check, RuleContext, RuleModule, Violation
from ledger.rules.written_rule_compiler import compile_flagging_rules, compile_written_rule
from ledger.state_entries import RuleEffect, WrittenRule

_INSTALL_HINT: Final = "Install a ledgerd release that supports this chain's rules"

MODULES: Final[Mapping[tuple[str, int], RuleModule]] = MappingProxyType(
    {
        (module.name, module.version): module
        for module in (
            call_shape.MODULE,
            energy.MODULE,
            levels.MODULE,
            limits.MODULE,
            streaming.MODULE,
            voice_quality.MODULE,
        )
    }
)
"""Every released rule module by (name, version)."""


class _Case(msgspec.Struct, forbid_unknown_fields=True):
    name: str
    set: dict[str, Any]
    """New values by path, put into the base record."""
    expected: str | None
    """The rule that the record violates; null if it is valid."""


class _Vectors(msgspec.Struct, forbid_unknown_fields=True):
    module: str
    version: int
    carbon_tables: list[str]
    base: dict[str, Any]
    """A valid record as readable JSON."""
    cases: Annotated[list[_Case], msgspec.Meta(min_length=1)]


@cache
def read_vectors(module: str, version: int) -> bytes:
    """Return the file with the conformance vectors of a released module; raises ConfigError if it is missing."""
    name = f"{module}-{version}.json"
    try:
        return files("ledger.rules").joinpath("vectors", name).read_bytes()
    except OSError as error:
        where = f"ledger/rules/vectors/{name}"
        raise ConfigError(
            "cannot read the rule module's test cases", where=where, actual=error, hint=_INSTALL_HINT
        ) from None


def default_rule_set_pin(carbon_basis: str, version: int = 1) -> RuleSetPin:
    """Return the rules for the genesis of a new chain: all released modules with default parameters, and their tables.

    carbon_basis: ``lifecycle`` or ``direct``. version: of the chain's protocol.
    """
    newest = dict(sorted(key for key, module in MODULES.items() if module.since <= version))
    modules = [
        RulePin(name, version, sha256(read_vectors(name, version)).digest(), []) for name, version in newest.items()
    ]
    tables = [
        TablePin(table.table_id, table.table_hash)
        for table in sorted(TABLES.values(), key=lambda table: table.table_id)
        if table.basis in {NO_BASIS, carbon_basis} and table.since <= version
    ]
    return RuleSetPin(modules, tables)


class RuleSet:
    """The compiled rules of one chain.

    Attributes:
        rule_set_id: 32 bytes, as in every header.
        version: protocol version of the chain.
        written_flags: returns the names of the written rules that flag a record.
        view_checks: the same checks for the views of ``ledger.compiled``; None if there is no usable build, or a
            parameter is too large for it.
    """

    def __init__(
        self, pin: RuleSetPin, *, carbon_basis: str, version: int = 1, written: Sequence[WrittenRule] = ()
    ) -> None:
        """Compile the rules that ``pin`` names.

        carbon_basis: ``lifecycle`` or ``direct``, from the chain's parameters.
        written: rules that members wrote; they are checked last.
        Raises ConfigError for rules that this release does not compute identically.
        """
        self.rule_set_id = rule_set_id_of(pin, written)
        self.version = version
        self.written_flags = compile_flagging_rules(written)
        carbon_tables = _check_pinned_tables(pin.tables, carbon_basis)
        context = RuleContext(carbon_tables)
        pinned = {table.table_id for table in pin.tables}
        self._modules: list[RuleModule] = []
        self._checks: list[Check] = []
        view_checks: list[Check | None] = []
        for rule_pin in pin.modules:
            module = _find_module(rule_pin)
            for table_id in module.tables:
                if table_id not in pinned:
                    raise ConfigError(
                        f"rule module {module.name} requires a table that is not pinned in the chain's rules",
                        where="rules.tables",
                        expected=table_id,
                    )
            self._modules.append(module)
            parameters = _merge_parameters(module, rule_pin)
            self._checks.append(module.compile_check(parameters, context))
            # Streaming sessions have no views.
            if module is not streaming.MODULE:
                view_checks.append(_compile_for_views(module, parameters, context))
        refusals = [compile_written_rule(rule) for rule in written if rule.verdict is RuleEffect.REFUSE]
        self._checks += refusals
        self.view_checks = None if why_uncompiled() or None in view_checks else [*view_checks, *refusals]

    def check_record(self, record: CallRecord) -> Violation | None:
        """Return the first violation of a record in the order of the modules, or None if it is valid."""
        alone = (record,)
        for check in self._checks:
            violation = check(alone)
            if violation is not None:
                return violation
        return None

    def are_all_valid(self, records: Sequence[CallRecord]) -> bool:
        """Return whether all records follow the rules; faster than ``check_record`` for each of them."""
        return all(check(records) is None for check in self._checks)

    def run_conformance_vectors(self) -> int:
        """Run the conformance vectors (test cases) of every module in force, and return their number.

        This takes milliseconds.

        Raises ConfigError naming the first case or table with a different result on this machine.
        """
        verify_tables()
        return sum(run_vectors(module) for module in self._modules)


def _compile_for_views(module: RuleModule, parameters: Mapping[str, int], context: RuleContext) -> Check | None:
    """Return a module's check from its compiled copy, or its own if it has none; None after an overflow."""
    name = module.compile_check.__module__.rpartition(".")[2]
    copy = load_compiled(name) if name in SOURCES else None
    if copy is not None and (copy.MODULE.name, copy.MODULE.version) == (module.name, module.version):
        module = copy.MODULE
    try:
        return module.compile_check(parameters, context)
    except OverflowError:
        return None


def _is_accepted_as_view(check: Check | None, record: CallRecord) -> bool:
    """Return whether a result of ``_compile_for_views`` finds a record valid."""
    views = load_compiled("views")
    if views is None or check is None:
        return False
    try:
        return check(views.read_views([encode(record)], VERSION_MAX)) is None
    except views.Unreadable, OverflowError:
        return False


def run_vectors(module: RuleModule) -> int:
    """Run the conformance vectors (test cases) of ``module`` with its default parameters, and return their number.

    Raises ConfigError naming the first case with another verdict.
    """
    where = f"ledger/rules/vectors/{module.name}-{module.version}.json"
    try:
        vectors, records = _parse_vectors(read_vectors(module.name, module.version))
    except (msgspec.DecodeError, EncodingError, KeyError, TypeError) as error:
        raise ConfigError(
            "the rule module's test cases are damaged", where=where, actual=error, hint=_INSTALL_HINT
        ) from error
    context = RuleContext(frozenset(vectors.carbon_tables))
    check = module.compile_check(module.defaults, context)
    view_check = _compile_for_views(module, module.defaults, context)
    for case, record in zip(vectors.cases, records, strict=True):
        violation = check([record])
        actual = None if violation is None else violation.rule
        if actual is not None and _is_accepted_as_view(view_check, record):
            actual = None
        if actual != case.expected:
            raise ConfigError(
                "the rule module failed its self-test",
                where=f"{where}: {case.name}",
                expected=case.expected or "no violation",
                actual=actual or "no violation",
                hint=_INSTALL_HINT,
            )
    return len(vectors.cases)


@cache
def _parse_vectors(data: bytes) -> tuple[_Vectors, Sequence[CallRecord]]:
    """Return the cases and their records. This takes longer than running them, which each chain of a service does."""
    vectors = msgspec.json.decode(data, type=_Vectors)
    documents = [_with_values_at(vectors.base, case.set) for case in vectors.cases]
    return vectors, [from_readable(document, record_type_of_json(document)) for document in documents]


def _with_values_at(base: dict[str, Any], changes: dict[str, Any]) -> dict[str, Any]:
    """Return a copy of ``base`` with the values of ``changes`` at their dotted paths."""
    made = dict(base)
    for path, value in changes.items():
        *parents, last = path.split(".")
        place = made
        for name in parents:
            place[name] = dict(place[name])
            place = place[name]
        place[last] = value
    return made


def _check_pinned_tables(pins: list[TablePin], carbon_basis: str) -> frozenset[str]:
    """Check that this program has the tables that a chain uses; return the ids of those with carbon intensities.

    pins: names and hashes of the chain's tables. Raises ConfigError for a missing or different table.
    """
    if carbon_basis not in BASES:
        raise ConfigError("unknown carbon basis", where="parameters.carbon_basis", actual=carbon_basis)
    carbon = set()
    for pin in pins:
        where = f"rules.tables.{pin.table_id}"
        table = TABLES.get(pin.table_id)
        if table is None:
            raise ConfigError("this release does not include the table", where=where, hint=_INSTALL_HINT)
        if table.table_hash != pin.sha256:
            raise ConfigError(
                "this release's copy of the table differs from the one the chain uses",
                where=where,
                expected=pin.sha256,
                actual=table.table_hash,
                hint=_INSTALL_HINT,
            )
        if table.basis not in {NO_BASIS, carbon_basis}:
            raise ConfigError(
                "the table's carbon basis differs from the chain's",
                where=where,
                expected=carbon_basis,
                actual=table.basis,
            )
        if table.basis != NO_BASIS:
            carbon.add(pin.table_id)
    return frozenset(carbon)


def _find_module(pin: RulePin) -> RuleModule:
    """Return the rule module for ``pin``. Raises ConfigError if it is unknown or has other conformance vectors."""
    where = f"rules.modules.{pin.module}"
    module = MODULES.get((pin.module, pin.version))
    if module is None:
        known = ", ".join(f"{name} version {version}" for name, version in sorted(MODULES))
        raise ConfigError(
            "this release does not include the rule module",
            where=where,
            expected=known,
            actual=f"{pin.module} version {pin.version}",
            hint=_INSTALL_HINT,
        )
    actual = sha256(read_vectors(module.name, module.version)).digest()
    if actual != pin.vectors_sha256:
        raise ConfigError(
            "this release's copy of the rule module differs from the one the chain uses",
            where=where,
            expected=pin.vectors_sha256,
            actual=actual,
            hint=_INSTALL_HINT,
        )
    return module


def _merge_parameters(module: RuleModule, pin: RulePin) -> dict[str, int]:
    """Return the parameters of a rule module on a chain: the values in ``pin``, and the defaults of all others.

    Raises ConfigError if ``pin`` has an unknown parameter, or if its parameters are repeated or not sorted.
    """
    where = f"rules.modules.{module.name}.parameters"
    names = [parameter.name for parameter in pin.parameters]
    if names != sorted(set(names)):
        raise ConfigError("parameters must be sorted and unique", where=where)
    parameters = dict(module.defaults)
    for parameter in pin.parameters:
        if parameter.name not in module.defaults:
            raise ConfigError(
                "unknown rule module parameter",
                where=where,
                expected=", ".join(module.defaults),
                actual=parameter.name,
            )
        parameters[parameter.name] = parameter.value
    return parameters
