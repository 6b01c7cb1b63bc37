"""Service levels, and the form in which the chain stores one as a flag rule.

Source: docs/spec/rules.md, "Service levels".
"""

import re
from collections.abc import Iterable, Iterator
from decimal import Decimal
from functools import lru_cache, reduce
from typing import Final, NamedTuple

from ledger.codec import decode, encode
from ledger.errors import EncodingError, FieldError
from ledger.rules.written_rule_compiler import FIELDS, RuleNode, field_names, parse_rule
from ledger.state_entries import RuleEffect, WrittenRule
from ledger.texts import Setting, Text
from ledgerd.governance.level_terms import CARBON_FIELD, Safeguards, term_of, terms_for
from ledgerd.governance.rule_translation import ANSWERED, QUANTITIES, translate_rule
from ledgerd.governance.rule_words import rule_text, zeroed_figure_sentences

PPM: Final = 1_000_000
PPM_PER_PERCENT: Final = 10_000
NAME_CHARACTERS_MAX: Final = 52
"""Leaves room for the longest limit in the name of the rule."""
RULE_CHARACTERS_MAX: Final = 500
CAP_SUFFIX: Final = ".measured"
"""Ends the name of the level that limits the unmeasured records of another."""
NO_STREAMS: Final = 'service != "streaming"'
HAS_ENERGY: Final = QUANTITIES["carbon"].presence
HAS_QUALITY_OR_ENERGY: Final = f"({QUANTITIES['mos'].presence} or {HAS_ENERGY})"
_UNMEASURED_TITLES: Final = {
    parse_rule(HAS_QUALITY_OR_ENERGY): "neither quality nor energy figures",
    parse_rule(HAS_ENERGY): "no energy figures",
}
"""The conditions that can end the definition of covered calls, each with what the records have that it leaves out."""
_RULE_NAME: Final = re.compile(r"(?P<name>.+)\.max-(?P<percent>(?:0|[1-9][0-9]?)(?:\.[0-9]{0,3}[1-9])?)")
_OUTCOME_WORDS: Final = frozenset({"answered", "attempts", "failed", "answer_ms", "sip_code"})
"""A condition with one of these words says itself whether it means answered calls."""


class Level(NamedTuple):
    """The greatest share of bad calls among a member's covered calls in a month.

    Attributes:
        covered, bad: conditions in the chain's grammar, each of which is evaluated by itself.
    """

    name: str
    max_ppm: int
    covered: str
    bad: str

    def to_rule(self) -> WrittenRule:
        """Return the flag rule that stores the level."""
        name = f"{self.name}.max-{_percent_digits(self.max_ppm)}"
        return WrittenRule(name, RuleEffect.FLAG, f"({self.covered}) and ({self.bad})")


def format_limit(max_ppm: int) -> str:
    """Return a level's limit exactly, e.g. ``0.5 %``."""
    return f"{_percent_digits(max_ppm)} %"


def _percent_digits(ppm: int) -> str:
    return f"{Decimal(ppm) / PPM_PER_PERCENT:f}"


def is_reserved_name(rule_name: str) -> bool:
    """Return whether a rule's name has the form of a level's."""
    return _RULE_NAME.fullmatch(rule_name) is not None


@lru_cache(maxsize=256)
def level_of(rule: WrittenRule) -> Level | None:
    """Return the level that a valid rule stores; None unless its name, verdict and text all have the form."""
    name = _RULE_NAME.fullmatch(rule.name)
    if name is None or rule.verdict is not RuleEffect.FLAG or rule.text[:1] + rule.text[-1:] != "()":
        return None
    inner = rule.text[1:-1]
    # At most one place can leave two whole conditions, because parentheses and quotes must be balanced in each.
    for separator in re.finditer(r"\) and \(", inner):
        conditions = inner[: separator.start()], inner[separator.end() :]
        if all(map(_is_condition, conditions)):
            return Level(name["name"], int(Decimal(name["percent"]) * PPM_PER_PERCENT), *conditions)
    return None


def _is_condition(text: str) -> bool:
    try:
        parse_rule(text)
    except FieldError:
        return False
    return True


def levels_in(rules: Iterable[WrittenRule]) -> list[Level]:
    """Return the levels among some rules, by name. Of several with one name, only the strictest is a level."""
    by_name: dict[str, Level] = {}
    for level in sorted(filter(None, map(level_of, rules))):
        by_name.setdefault(level.name, level)
    return list(by_name.values())


def split_coverage(covered: str) -> tuple[RuleNode, RuleNode | None]:
    """Return the calls that a level is about, and the test for measurements that they must pass too, if any."""
    root = parse_rule(covered)
    if root.sign == "and" and root.parts[1] in _UNMEASURED_TITLES:
        return root.parts[0], root.parts[1]
    return root, None


def unmeasured_max_ppm(level: Level, levels: Iterable[Level]) -> int | None:
    """Return the share of unmeasured records that one of ``levels`` allows for a level; None if none does."""
    scope, measured = split_coverage(level.covered)
    if measured is None:
        return None
    form = scope, RuleNode("not", (measured,))
    return min((cap.max_ppm for cap in levels if (parse_rule(cap.covered), parse_rule(cap.bad)) == form), default=None)


def tested_paths(level: Level) -> list[str]:
    """Return the fields that the voters' own condition names."""
    own = [node for node in _alternatives(parse_rule(level.bad)) if not _is_absence(node) and not term_of(node)]
    return [path for node in own for path in field_names(node)]


def _is_absence(node: RuleNode) -> bool:
    """Return whether a condition only says that a record lacks something."""
    return node.sign == "not" and not any(_compared_fields(node))


def reasons_of(level: Level) -> dict[str, str]:
    """Return by their titles the conditions that make a call bad whatever its figure is."""
    parts = dict.fromkeys(path for path in tested_paths(level) if FIELDS[path].optional_parts)
    reasons = {"figure missing": " or ".join(f"not has({path})" for path in parts)} if parts else {}
    terms = filter(None, map(term_of, _alternatives(parse_rule(level.bad))))
    return reasons | {term.title: term.text for term in terms}


def _bad_words(level: Level) -> tuple[str, list[str]]:
    """Return the voters' own condition in words, and each further term."""
    root = parse_rule(level.bad)
    if root.sign == "not" and root.parts[0] in _UNMEASURED_TITLES:
        return f"it has {_UNMEASURED_TITLES[root.parts[0]]}", []
    alternatives = list(_alternatives(root))
    terms = {node: term for node in alternatives if (term := term_of(node))}
    # The grammar makes a term test its own fields for presence, which tells a reader nothing new.
    only_in_terms = {path for node in terms for path in field_names(node)} - set(tested_paths(level))
    own = [
        node
        for node in alternatives
        if node not in terms and not (_is_absence(node) and only_in_terms.issuperset(field_names(node)))
    ]
    if not own:
        return rule_text(root), []
    condition = reduce(lambda left, right: RuleNode("or", (left, right)), own)
    return rule_text(condition), [term.words for term in terms.values()]


def _scope_words(level: Level) -> tuple[str, bool]:
    """Return the covered calls in words, and whether streaming sessions are excluded besides."""
    scope, _ = split_coverage(level.covered)
    lacks_streams = scope.sign == "and" and scope.parts[1] == parse_rule(NO_STREAMS)
    return rule_text(scope.parts[0] if lacks_streams else scope), lacks_streams


def summarise_level(level: Level) -> str:
    """Return a level in one line, for those who have voted on it already."""
    limit = format_limit(level.max_ppm)
    terms = filter(None, map(term_of, _alternatives(parse_rule(level.bad))))
    also = ", ".join(term.title for term in terms)
    summary = f"At most {limit} may be bad. Covered: {_scope_words(level)[0]}. Bad: {_bad_words(level)[0]}."
    return summary + f" Also bad: {also}." * bool(also)


def explain_level(level: Level) -> list[str]:
    """Return a level in words: its limit, the covered calls, the bad ones, and what is easy to overlook."""
    scope, measured = split_coverage(level.covered)
    covered, lacks_streams = _scope_words(level)
    bad, terms = _bad_words(level)
    sentences = [
        f"At most {format_limit(level.max_ppm)} of a member's covered calls in a month (UTC) may be bad.",
        f"A call is covered if {covered}.",
        f"A covered call is bad if {bad}.",
        *(f"It is also bad if {words}." for words in terms),
    ]
    if lacks_streams:
        sentences.append("Streaming sessions are not covered.")
    if measured is not None:
        sentences.append(
            f"Records with {_UNMEASURED_TITLES[measured]}, such as the second record of a transit call, "
            "are not covered. They are reported as unmeasured."
        )
    return sentences + zeroed_figure_sentences([*field_names(scope), *tested_paths(level)])


def proposal_arguments(level: Level) -> list[str]:
    """Return the arguments of the command that proposes a level anew, without leaving out unmeasured records."""
    of = level.covered.removesuffix(f" and {HAS_QUALITY_OR_ENERGY}").removesuffix(f" and {HAS_ENERGY}")
    bad = re.sub(r"^(?:not (?:has\([\w.]+\)|\((?:has\([\w.]+\)(?: and )?)+\)) or )+", "", level.bad)
    limit = f"{_percent_digits(level.max_ppm)}%"
    grid = ["--cleanest-grid", "ZONE"] if CARBON_FIELD in tested_paths(level) else []
    return [level.name, bad, "--max", limit, "--of", of.removesuffix(f" and {NO_STREAMS}"), *grid]


def parse_limit(text: str) -> int:
    """Return a percentage in parts per million. Raises FieldError. The sign is required, as 0.02 could mean 2 %."""
    match = re.fullmatch(r"([0-9]{1,2}(?:\.[0-9]{1,4})?) ?%", text.strip())
    if match is None:
        raise FieldError("invalid share", where="max", expected="0% to 99.9999%, e.g. 2% or 0.5%", actual=text)
    return int(Decimal(match[1]) * PPM_PER_PERCENT)


def make_levels(name: str, bad: str, max_ppm: int, of: str, safeguards: Safeguards) -> list[Level]:
    """Return the level for a shared chain, and the one that limits its unmeasured records, if the voters allow any."""
    level = make_level(name, bad, max_ppm, of, safeguards=safeguards)
    if safeguards.unmeasured_max_ppm is None:
        return [level]
    if split_coverage(level.covered)[1] is None:
        raise FieldError("the level tests neither quality nor energy, so no record is unmeasured", where="bad")
    _check_name(name, NAME_CHARACTERS_MAX - len(CAP_SUFFIX))
    cap = Level(name + CAP_SUFFIX, safeguards.unmeasured_max_ppm, _scope(of, bad), f"not {HAS_QUALITY_OR_ENERGY}")
    return [level, cap]


def make_level(
    name: str, bad: str, max_ppm: int, of: str = "", *, safeguards: Safeguards | None = None, is_own_chain: bool = False
) -> Level:
    """Return the level that a user means. Raises FieldError, whose ``where`` names the argument or safeguard.

    bad, of: conditions with ordinary names and units. is_own_chain: the level is for a carrier's own chain, which has
    no rival to convince, and so no safeguards.
    """
    _check_name(name, NAME_CHARACTERS_MAX)
    safeguards = safeguards or Safeguards()
    test = _translate(bad, "bad")
    fields = field_names(parse_rule(test))
    parts = {path.partition(".")[0] for path in fields}
    covered = _scope(of, bad)
    if not is_own_chain:
        if CARBON_FIELD in fields and safeguards.least_intensity_mg_per_kwh is None:
            hint = Text(
                "No rule can check where a member is, so name the cleanest grid that any member has, as in ",
                Setting("cleanest_grid", "FR"),
            )
            raise FieldError("a level on carbon requires the cleanest grid", where="cleanest_grid", hint=hint)
        is_answered = parse_rule(ANSWERED) in _requirements(parse_rule(covered))
        terms = terms_for(fields, safeguards, covers_unanswered=not is_answered)
        test = " or ".join([test, *(term.text for term in terms)])
    if "energy" in parts and is_own_chain:
        # There, the second record of a transit call repeats the quality of the first.
        covered += f" and {HAS_ENERGY}"
    elif parts & {"quality", "levels", "energy"} and (is_own_chain or safeguards.unmeasured_max_ppm is not None):
        covered += f" and {HAS_QUALITY_OR_ENERGY}"
    try:
        level = Level(name, max_ppm, covered, _or_missing(test))
        if len(level.to_rule().text) > RULE_CHARACTERS_MAX:
            level = level._replace(covered=_without_spaces(level.covered), bad=_without_spaces(level.bad))
        parse_rule(decode(encode(level.to_rule()), WrittenRule).text)
    except EncodingError as error:
        what = f"the level is too complex for one rule of the chain: {error.what}"
        raise FieldError(what, where="bad", hint="Split it into two levels") from None
    return level


def _check_name(name: str, characters_max: int) -> None:
    if not re.fullmatch(rf"[a-z0-9][a-z0-9._-]{{0,{characters_max - 1}}}", name):
        expected = f"up to {characters_max} lower-case letters, digits, dots, underscores and hyphens"
        raise FieldError("invalid level name", where="name", expected=expected, actual=name)
    if is_reserved_name(name):
        raise FieldError("a level's name must not contain its limit", where="name", actual=name)
    if name.endswith(CAP_SUFFIX):
        raise FieldError(f"the ending {CAP_SUFFIX} is reserved for limits on unmeasured records", "name", actual=name)


def _without_spaces(text: str) -> str:
    """Return a condition without the spaces and underscores that only help a reader. Quoted texts stay."""
    return re.sub(r'("[^"]*")|(?<!\w) | (?!\w)|(?<=[0-9])_(?=[0-9])', lambda match: match[1] or "", text)


def _requirements(node: RuleNode) -> list[RuleNode]:
    return [each for part in node.parts for each in _requirements(part)] if node.sign == "and" else [node]


def _translate(text: str, where: str) -> str:
    try:
        return translate_rule(text).strip()
    except FieldError as error:
        raise FieldError.from_error(error, where=where) from None


def _scope(of: str, bad: str) -> str:
    """Return the condition for the calls that a level is about. Raises FieldError if they could never be bad."""
    conditions = []
    if not _words(of) & _OUTCOME_WORDS:
        if _words(bad) & (_OUTCOME_WORDS - {"answer_ms"}):
            hint = Text(
                "Specify the calls that it covers: ", Setting("of", "attempts"), ", or ", Setting("of", "answered")
            )
            raise FieldError("the level tests a call's outcome, but covers only answered calls", where="of", hint=hint)
        conditions.append(ANSWERED)
    if of:
        text = _translate(of, "of")
        # The translation of a duration already begins with this test.
        conditions = [] if text.startswith(f"({ANSWERED} and ") and _is_comparison_only(of) else conditions
        conditions.append(f"({text})" if parse_rule(text).sign == "or" else text)
    if not _words(of) & {"streaming", "stream"}:
        if _words(bad) & {"streaming", "stream"}:
            hint = Text("Add ", Setting("of", 'service == "streaming"'))
            raise FieldError("the level tests streaming sessions, but does not cover them", where="of", hint=hint)
        conditions.append(NO_STREAMS)
    return " and ".join(conditions)


def _words(text: str) -> set[str]:
    return set(re.findall(r"[a-z_]+", text))


def _is_comparison_only(text: str) -> bool:
    return not _words(text) & {"and", "or", "not"}


def _or_missing(test: str) -> str:
    """Return a condition that also matches each record which lacks a field that ``test`` compares."""
    root = parse_rule(test)
    optional = [path for path in dict.fromkeys(_compared_fields(root)) if FIELDS[path].optional_parts]
    presences = []
    for quantity in QUANTITIES.values():
        paths = field_names(parse_rule(quantity.presence))
        if set(paths) <= set(optional):
            presences.append(quantity.presence)
            optional = [path for path in optional if path not in paths]
    presences += [f"has({path})" for path in optional]
    alternatives = list(_alternatives(root))
    missing = [f"not {presence}" for presence in presences if parse_rule(f"not {presence}") not in alternatives]
    return " or ".join([*missing, test])


def _compared_fields(node: RuleNode) -> Iterator[str]:
    if node.sign == "field":
        yield str(node.value)
    elif node.sign != "has":
        for part in node.parts:
            yield from _compared_fields(part)


def _alternatives(node: RuleNode) -> Iterator[RuleNode]:
    if node.sign != "or":
        yield node
        return
    for part in node.parts:
        yield from _alternatives(part)
