"""What programs read of the API, as it is recorded in ``recorded/``: the OpenAPI document, and an answer of each route.

``python -m tests.api.recording`` records it anew: look at the difference, for programs out there have the old one.
"""

import argparse
import json
import re
import tempfile
from dataclasses import dataclass, replace
from pathlib import Path
from typing import Any, Final
from zlib import crc32

import trio

from pyminuteman.api.options import METRICS_LABELS
from pyminuteman.controller.exports import EXPORTED, NO_ANSWER
from pyminuteman.controller.floating.report import FloatingStatus
from pyminuteman.controller.kernel.status import KernelStatus
from pyminuteman.controller.operators.overrides import Override
from pyminuteman.controller.status.snapshot import EntryFault, Faults, Observation
from pyminuteman.http_client import HttpClient, HttpError
from pyminuteman.ipvs import ServiceKey
from pyminuteman.ipvs.planning.shrinkage import Shrinkage
from pyminuteman.server.metrics.parts import API, HEALTH, MEMBERSHIP, SECOND_CHANCE, STORE
from pyminuteman.server.metrics.process import process_exposition
from pyminuteman.server.metrics.table import exposition
from pyminuteman.server.openapi import document
from pyminuteman.vips.claims import Claim
from pyminuteman.vips.model import VIP, Backend, VIPKey, VIPName
from pyminuteman.vips.resolution import Reach
from pyminuteman.vips.table.desired import DesiredTable
from tests.api.double import ME, NAMED, ONE, OTHER, WALL, WEB, Double, observation, unix_api
from tests.support.tools import USER

RECORDED: Final = Path(__file__).parent / "recorded"
MARK: Final = Override("anna", WALL - 1, "new disk")

_BACKEND: Final = {"backend": "10.0.0.1:8080", "vip": "tcp://11.0.0.1:80", "reason": "new disk"}
ROUTES: Final[dict[str, object]] = {
    "GET /v1/status": None,
    "GET /v1/members": None,
    "GET /v1/topology": None,
    "GET /v1/backends": None,
    "GET /v1/backends?since=00000000000000aa-1": None,
    "GET /v1/vips": None,
    "GET /v1/statistics": None,
    "GET /v1/history": None,
    "GET /v1/events?format=json&since=0": None,
    "GET /v1/config": None,
    "POST /v1/drain": {"node": "two", "reason": "new disk"},
    "POST /v1/undrain": _BACKEND,
    "POST /v1/weight": {**_BACKEND, "weight": 3},
    "GET /v1/drains": None,  # after what was drained above
    "POST /v1/wait": {"until": "drained", "node": "two"},
    "POST /v1/forget": {"node": "two"},
    "POST /v1/confirm": {"id": "0" * 16},
    "POST /v1/reload": None,
    "PUT /v1/sources/pushed": {"vip": []},
    "GET /v1/nothing": None,
}
"""With what they are sent, in this order."""


@dataclass
class _Willing(Double):
    async def confirm(self, namespace: str, identity: str) -> None:
        self.done.append(("confirm", namespace, identity))


def everything() -> Observation:
    """A node with something in every list, and of whatever may be null both."""
    seen = observation()
    held = Shrinkage(((ServiceKey.tcp("11.0.0.1", 80), 7),), lost=7, present=10)
    faults = Faults({"claim": 1, "mark": 0}, (EntryFault("claim", str(OTHER), "vip/1", "no VIP"),), 1, {str(WEB): "no room"})
    dead = Backend("10.0.0.3", 80, agent="10.0.0.3")
    table = DesiredTable()
    table.replace([Claim(VIP(key, (dead,))) for key in (VIPKey.tcp("fd00::1", 80), VIPKey.tcp(VIPName("/", "marathon"), 80))])
    opened = table.refresh(lambda _: Reach.DOWN)
    (refusal,) = seen.judgement.refusals
    return replace(
        seen,
        kernels=(*seen.kernels, KernelStatus(namespace="blue", held=held, error="not permitted")),
        faults=faults,
        floating=(FloatingStatus("10.0.0.100", "eth0", ME, (OTHER,)), FloatingStatus("fd00::100", "", None, ())),
        exports={"192.0.2.100": EXPORTED, "2001:db8::100": NO_ANSWER},
        node_drains={OTHER: MARK},
        backend_drains={(WEB, ONE): MARK},
        weights={(None, ONE): (5, MARK)},
        judgement=replace(seen.judgement, refusals=(refusal, replace(refusal, backend=ONE))),
        desired=replace(seen.desired, resolutions={**seen.desired.resolutions, **opened.resolutions}),
    )


async def answers() -> dict[str, Any]:
    """Of each route, as it was sent."""
    double = _Willing(everything(), left=(frozenset({OTHER}), frozenset()))
    double.events.add("drained", "10.0.0.1:8080 of foo is drained", target=str(NAMED), by="anna")
    found = {}
    with tempfile.TemporaryDirectory() as directory:
        async with unix_api(Path(directory), double) as (client, _):
            for route, body in ROUTES.items():
                found[route] = json.loads(await _answer(client, *route.split(" "), body))
    return found


async def _answer(client: HttpClient, method: str, path: str, body: object) -> bytes:
    try:
        async with client.stream(method, path, body=body) as response:
            return await response.read()
    except HttpError as error:
        return error.body.encode()


def metrics_text() -> str:
    """What Prometheus reads of it, without the meanings; in the order of names."""
    counted = {
        "membership_metrics": [
            *MEMBERSHIP.texts,
            "refused_forged_total",
            "links_lost_failed_total",
            "datagrams_unsent_EPERM_total",
        ],
        "store_metrics": [*STORE.texts],
        "health_metrics": [*HEALTH.texts, "targets", "healthy"],
        "second_chance_metrics": [*SECOND_CHANCE.texts],
        "api_metrics": [*API.texts, "answers_200_total"],
    }
    counted["membership_metrics"] += [
        "datagrams_sent_total",
        "bulk_received_bytes_total",
        "bulk_refused_total",
        "of_later_total",
    ]
    counted["membership_metrics"] += ["datagrams_unsent_total", "members_alive"]
    numbers = {part: {name: crc32(name.encode()) % 1000 for name in names} for part, names in counted.items()}
    counted_by_api = numbers.pop("api_metrics")
    seen = replace(everything(), **numbers)
    text = b"".join([*exposition(seen, counted_by_api, METRICS_LABELS), *process_exposition()]).decode()
    text = re.sub(r"(?m)^(process_\w+) .*", r"\1 1", text)
    text = re.sub('python=".*?",kernel=".*?"', 'python="3.11",kernel="6.1"', text)
    families = re.split("(?m)^# HELP .*\n", text)
    return "".join(sorted(families))


def written(plain: object) -> str:
    """As it stands in the file: a line for each field, in its order. It is the same whoever runs the tests."""
    return json.dumps(plain, indent=1, ensure_ascii=False).replace(f'"by": "{USER}"', '"by": "root"') + "\n"


def main() -> None:
    argparse.ArgumentParser(description=__doc__).parse_args()  # so that --help writes nothing
    RECORDED.mkdir(exist_ok=True)
    (RECORDED / "openapi.json").write_text(written(document()))
    (RECORDED / "metrics.txt").write_text(metrics_text())
    (RECORDED / "answers.json").write_text(written(trio.run(answers)))


if __name__ == "__main__":
    main()
