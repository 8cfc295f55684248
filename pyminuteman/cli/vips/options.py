"""Options of ``minuteman vips show`` and ``apply``."""

from __future__ import annotations

from collections.abc import Callable
from functools import partial
from typing import Any

import click

from pyminuteman.addresses import canonical_address
from pyminuteman.cli.options import Seconds, Verb
from pyminuteman.errors import MinutemanError
from pyminuteman.health.backends import MakeCheck, parse_check
from pyminuteman.health.hysteresis import InvalidCheckError
from pyminuteman.sources.base import Source
from pyminuteman.sources.options import parse_source


class SourceType(click.ParamType[Callable[[], Source]]):
    """``KIND:WHERE`` (see :func:`pyminuteman.sources.options.parse_source`), converted to a source factory."""

    name = "SOURCE"

    def convert(self, value: Any, param: click.Parameter | None, ctx: click.Context | None) -> Callable[[], Source]:
        try:
            parse_source(str(value))
            return partial(parse_source, str(value))
        except MinutemanError as error:
            self.fail(str(error), param, ctx)


class AddressType(click.ParamType[str]):
    """An IP address, converted to canonical form."""

    name = "ADDRESS"

    def convert(self, value: Any, param: click.Parameter | None, ctx: click.Context | None) -> str:
        try:
            return canonical_address(str(value))
        except ValueError as error:
            self.fail(str(error), param, ctx)


class CheckType(click.ParamType[MakeCheck]):
    """``tcp``, ``http:/PATH`` or ``exec:/PROGRAM``, converted to a check factory."""

    name = "CHECK"

    def convert(self, value: Any, param: click.Parameter | None, ctx: click.Context | None) -> MakeCheck:
        try:
            return parse_check(str(value))
        except InvalidCheckError as error:
            self.fail(str(error), param, ctx)


def source(verb: Verb) -> Verb:
    """Add the repeatable ``--source``, passed as ``factories``."""
    return click.option(
        "--source",
        "factories",
        type=SourceType(),
        multiple=True,
        required=True,
        help="Where VIPs come from, such as file:/etc/minuteman/vips.d; repeatable.",
    )(verb)


def timeout(verb: Verb) -> Verb:
    """Add ``--timeout``."""
    return click.option(
        "--timeout",
        type=Seconds(0, 3600, min_open=True),
        default=10.0,
        show_default=True,
        metavar="SECONDS",
        help="Without --watch: how long to wait for every source's first complete state.",
    )(verb)


def own_addresses(verb: Verb) -> Verb:
    """Add the repeatable ``--address``, passed as ``addresses``."""
    return click.option(
        "--address",
        "addresses",
        type=AddressType(),
        multiple=True,
        help="An address of this host; its backends are reached without port mapping. For apply, by default the host's outbound addresses.",
    )(verb)


def check(verb: Verb) -> Verb:
    """Add ``--check``."""
    return click.option(
        "--check",
        type=CheckType(),
        help="With --watch: check backends of TCP VIPs by tcp, http:/PATH or exec:/PROGRAM (given address and port). Those that fail get "
        "weight 0, unless all of a VIP fail.",
    )(verb)


def check_interval(verb: Verb) -> Verb:
    """Add ``--check-interval``."""
    return click.option(
        "--check-interval",
        type=Seconds(0.05, 3600),
        metavar="SECONDS",
        help="Time between checks of a backend; 2 by default.",
    )(verb)
