"""``ledgerctl sources answer``: says once what a platform's CDRs cannot show.

Source: docs/connect/agent.md, "Questions".
"""

from typing import Annotated, Final

import typer

from ledger.errors import ConfigError
from ledgerd.agent.dead_letters.waiting_cdrs import Answers
from ledgerd.base.runtime.file_owner import keep_owner
from ledgerd.cdr.platforms.questions import QUESTIONS
from ledgerd.cli.agent.dead_letters import SpoolOption, find_intake_spool
from ledgerd.cli.common.carrier_defaults import Home
from ledgerd.cli.common.output import print_line

_BY_ANSWER: Final = {answer: question for question in QUESTIONS.values() for answer in question.answers}


def answer_question(
    platform: Annotated[str, typer.Argument(help="The platform that the question names, e.g. kamailio.")],
    choice: Annotated[
        str,
        typer.Argument(
            metavar="ANSWER",
            help="For calls without a BYE: last-sign or full. For the durations of Kamailio's acc: talk or ringing.",
        ),
    ],
    spool: SpoolOption = None,
    home: Home = None,
) -> None:
    """Answer a question about a platform's durations, for the CDRs that wait and all later ones.

    Example: ledgerctl sources answer kamailio last-sign
    """
    question = _BY_ANSWER.get(choice)
    if question is None:
        raise ConfigError("unknown answer", where="ANSWER", expected=", ".join(_BY_ANSWER), actual=choice)
    if platform not in question.platforms:
        expected = ", ".join(question.platforms)
        raise ConfigError(
            "this answer does not apply to the platform", where="PLATFORM", expected=expected, actual=platform
        )
    directory = find_intake_spool(spool, home)
    with keep_owner(directory):
        Answers(directory).add(platform, question.name, choice)
    print_line(f"Noted for {platform}: {question.answers[choice]}. This also applies to the CDRs that are waiting.")
