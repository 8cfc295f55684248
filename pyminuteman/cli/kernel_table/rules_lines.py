"""Line numbers of the services and destinations in an ipvsadm rules file. Pure.

For error messages only; :func:`pyminuteman.ipvs.parse_table` has already accepted the text.
"""

from collections.abc import Mapping

from pyminuteman.errors import ConfigurationError
from pyminuteman.ipvs import Destination, ServiceKey, parse_table


def rules_lines(text: str) -> Mapping[tuple[bytes, bytes], int]:
    """Map packed (service, destination) keys to line numbers; an empty destination means the service itself."""
    lines: dict[tuple[bytes, bytes], int] = {}
    headers: list[str] = []
    last = ""
    for number, line in enumerate(text.splitlines(), 1):
        try:
            services = parse_table(line)
        except ConfigurationError:
            # A destination parses only together with its service's line, which is nearly always the latest.
            for header in [last, *reversed(headers)]:
                if row := _destination(f"{header}\n{line}"):
                    lines[row[0].packed, row[1].key] = number
                    last = header
                    break
            continue
        for service in services:
            lines[service.key.packed, b""] = number
            last = line
            headers.append(line)
    return lines


def _destination(lines: str) -> tuple[ServiceKey, Destination] | None:
    try:
        services = parse_table(lines)
    except ConfigurationError:
        return None  # it belongs to another service
    return next(((service.key, rows[0]) for service, rows in services.items() if rows), None)
