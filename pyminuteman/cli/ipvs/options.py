"""Options of verbs that work on the kernel's table: files, scopes, services."""

from collections.abc import Callable
from functools import wraps
from typing import Any

import click

from pyminuteman._util.strings import parse_digits
from pyminuteman.addresses import IPV4, IPV6, parse_endpoint
from pyminuteman.cli.kernel_table.files import FORMATS
from pyminuteman.cli.kernel_table.scopes import parse_scope
from pyminuteman.ipvs import IPVSError, ServiceKey
from pyminuteman.parsing.ipvs_words import PROTOCOLS

file_argument = click.argument("path", metavar="FILE|-", type=click.Path(allow_dash=True))
file_format = click.option(
    "--format",
    "kind",
    type=click.Choice(FORMATS),
    help="The file's format. By default it is detected from the extension or the content.",
)


def _check_scope(_context: click.Context, _parameter: click.Parameter, words: tuple[str, ...]) -> tuple[str, ...]:
    if words:
        try:
            parse_scope(words)
        except ValueError as error:
            raise click.BadParameter(str(error)) from error
    return words


def scope[Verb: Callable[..., Any]](*, required: bool = False) -> Callable[[Verb], Verb]:
    """The ``--scope`` option: validated, and passed on as strings."""
    return click.option(
        "--scope",
        "scope_words",
        metavar="SCOPE",
        multiple=True,
        required=required,
        callback=_check_scope,
        help="Which services the command may change or remove: NETWORK, fwmark:N, fwmark:A-B or everything; repeatable.",
    )


def service_key(tcp: str | None, udp: str | None, sctp: str | None, mark: str | None, *, ipv6: bool) -> ServiceKey | None:
    """The service that ``-t``, ``-u``, ``--sctp-service``, or ``-f`` and ``-6`` mean; None when none of them was given.

    Raises:
        click.UsageError: Several were given, or an invalid one.
    """
    given = [(name, text) for name, text in (("tcp", tcp), ("udp", udp), ("sctp", sctp), ("fwmark", mark)) if text is not None]
    if ipv6 and mark is None:
        raise click.UsageError("-6 is for -f only; for other services it follows from the address")
    if len(given) > 1:
        raise click.UsageError("give only one of -t, -u, --sctp-service and -f")
    for name, text in given:
        try:
            if name == "fwmark":
                number = parse_digits(text)
                if number is None:
                    raise ValueError(f"firewall mark {text!r} is not a number")
                return ServiceKey.fwmark(number, IPV6 if ipv6 else IPV4)
            address, port = parse_endpoint(text)
            if port is None:
                raise ValueError(f"{text!r} has no port")
            return ServiceKey(PROTOCOLS[name], address, port)
        except (ValueError, IPVSError) as error:
            raise click.UsageError(str(error)) from error
    return None


def with_service[Verb: Callable[..., Any]](*, required: bool) -> Callable[[Verb], Verb]:
    """Add ipvsadm's options for selecting a service; the command gets it as ``service``."""

    def decorate(verb: Verb) -> Verb:
        @click.option("-t", "--tcp-service", "tcp", metavar="ADDRESS:PORT", help="Select this TCP service.")
        @click.option("-u", "--udp-service", "udp", metavar="ADDRESS:PORT", help="Select this UDP service.")
        @click.option("--sctp-service", "sctp", metavar="ADDRESS:PORT", help="Select this SCTP service.")
        @click.option("-f", "--fwmark-service", "mark", metavar="N", help="Select the service with this firewall mark.")
        @click.option("-6", "--ipv6", "ipv6", is_flag=True, help="With -f, select the IPv6 service.")
        @wraps(verb)
        def wrapped(
            *args: Any, tcp: str | None, udp: str | None, sctp: str | None, mark: str | None, ipv6: bool, **extra: Any
        ) -> Any:
            service = service_key(tcp, udp, sctp, mark, ipv6=ipv6)
            if service is None and required:
                raise click.UsageError("choose a service with -t, -u, --sctp-service or -f")
            return verb(*args, service=service, **extra)

        return wrapped  # type: ignore[return-value]

    return decorate
