"""Lets each host add a service's destinations in an order of its own. Pure.

Schedulers begin at the destination that was added last, and give it every tie (``ip_vs_rr.c`` and ``ip_vs_wlc.c`` in
net/netfilter/ipvs). With one order everywhere, the first connections of all hosts would go to one backend. The hashing
schedulers keep the common order, because they map clients to destinations by it.
"""

from itertools import groupby
from random import Random

from pyminuteman.ipvs.plan import Plan, select
from pyminuteman.ipvs.planning.weight_zero import HASHING
from pyminuteman.ipvs.records import OPERATION_SIZE, Command


def spread(plan: Plan, rng: Random) -> Plan:
    """Rotate the additions to each service by a random amount. All else keeps its place."""
    commands = plan.operations[::OPERATION_SIZE]
    if commands.count(Command.ADD_DESTINATION) <= 1:
        return plan
    services = memoryview(plan.operations).cast("I")[1 :: OPERATION_SIZE // 4]
    order: list[int] = []
    for (command, service), run in groupby(zip(commands, services, strict=True)):
        places = range(len(order), len(order) + len(list(run)))
        is_free = command == Command.ADD_DESTINATION and plan.service(service).scheduler not in HASHING
        first = rng.randrange(len(places)) if is_free else 0
        order += [*places[first:], *places[:first]]
    return select(plan, order)
