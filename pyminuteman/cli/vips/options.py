"""Options of ``minuteman vips show`` and ``apply``."""

from collections.abc import Callable
from typing import Any

import click

from pyminuteman.addresses import canonical_address
from pyminuteman.cli.options import Seconds
from pyminuteman.cli.vips.sources import SourcePlace
from pyminuteman.errors import MinutemanError
from pyminuteman.parsing.fields import Invalid
from pyminuteman.sources.base import Source
from pyminuteman.sources.options import parse_source
from pyminuteman.sources.tags import setting
from pyminuteman.vips.check_document import SHORT_FORMS, read_check
from pyminuteman.vips.check_files import require_files
from pyminuteman.vips.health_check import HealthCheck, InvalidHealthCheck


class SourceType(click.ParamType[Callable[[], Source]]):
    """``KIND:WHERE`` (see :func:`pyminuteman.sources.options.parse_source`), converted to a source factory."""

    name = "SOURCE"

    def convert(self, value: Any, param: click.Parameter | None, ctx: click.Context | None) -> Callable[[], Source]:
        try:
            parse_source(str(value))
            return SourcePlace(str(value))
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


class CheckType(click.ParamType[HealthCheck]):
    """A health check, as a label would write it."""

    name = "CHECK"

    def convert(self, value: Any, param: click.Parameter | None, ctx: click.Context | None) -> HealthCheck:
        try:
            check = read_check(setting("check", str(value)), ())
            require_files(check)
        except Invalid as error:
            self.fail(error.reason, param, ctx)
        except InvalidHealthCheck as error:
            self.fail(str(error), param, ctx)
        return check


def source[Verb: Callable[..., Any]](verb: Verb) -> Verb:
    """Add the repeatable ``--source``, passed as ``factories``."""
    return click.option(
        "--source",
        "factories",
        type=SourceType(),
        multiple=True,
        required=True,
        help="Where VIPs come from, such as file:/etc/minuteman/vips.d; repeatable.",
    )(verb)


def timeout[Verb: Callable[..., Any]](verb: Verb) -> Verb:
    """Add ``--timeout``."""
    return click.option(
        "--timeout",
        type=Seconds(0, 3600, min_open=True),
        default=10.0,
        show_default=True,
        metavar="SECONDS",
        help="Without --watch, how long to wait until every source has been read completely.",
    )(verb)


def own_addresses[Verb: Callable[..., Any]](verb: Verb) -> Verb:
    """Add the repeatable ``--address``, passed as ``addresses``."""
    return click.option(
        "--address",
        "addresses",
        type=AddressType(),
        multiple=True,
        help="An address of this host. Backends at this address are reached without port mapping. For apply, the default is "
        "the host's outbound addresses.",
    )(verb)


def check[Verb: Callable[..., Any]](verb: Verb) -> Verb:
    """Add ``--check``."""
    return click.option(
        "--check",
        type=CheckType(),
        help=f"With --watch, the health check for VIPs that define none: {SHORT_FORMS}. A backend that fails gets weight 0, "
        "unless all backends of its VIP fail.",
    )(verb)


def check_interval[Verb: Callable[..., Any]](verb: Verb) -> Verb:
    """Add ``--check-interval``."""
    return click.option(
        "--check-interval",
        type=Seconds(0.05, 3600),
        metavar="SECONDS",
        help="The time between two checks of a backend. The default is 2 seconds.",
    )(verb)
