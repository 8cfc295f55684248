"""Chooses which of a VIP's backends take new connections. Pure.

This is the only place that weighs a VIP's backends against each other. It knows two grades of evidence.

*Proof* is a refusal, a failed health check, ten seconds of silence, or an operator's order. It takes a backend out, whatever
becomes of the others.

*Doubt* is a probe without an answer, a suspicion by gossip, the waiting time after a flap, or what clients meet. It only steers
connections towards backends that look better. So it never closes a VIP, never switches to backups, and never takes out the last
usable backend.
"""

from collections.abc import Callable, Sequence
from operator import attrgetter
from typing import Final, NamedTuple

from pyminuteman.ipvs.destination import Destination
from pyminuteman.ipvs.service import Protocol
from pyminuteman.vips.choosing.former_addresses import is_former_address, ordinary_names
from pyminuteman.vips.choosing.standing import WELL, Standing, Trouble
from pyminuteman.vips.model import VIP, Backend, BackendKey, VIPSettings

_EVEN_SCHEDULERS: Final = frozenset({"rr", "wrr", "lc", "wlc", "sed", "nq", "twos"})
"""The others hash, or prefer one backend."""


class Candidate(NamedTuple):
    """A backend that the kernel can hold.

    Attributes:
        destination: Its row, with the weight that its source and the operators give it.
        of_host: The trouble of its host: NONE, SUSPECTED or DOWN.
        of_server: Its own trouble.
        trouble: The worse of those two.
    """

    backend: Backend
    destination: Destination
    of_host: Trouble = Trouble.NONE
    of_server: Trouble = Trouble.NONE
    trouble: Trouble = Trouble.NONE
    standing: Standing = WELL


class Choice(NamedTuple):
    """The backends that take new connections, those that only stand by, and those that are passed over because they lag."""

    used: Sequence[Candidate]
    standing_by: Sequence[Candidate] = ()
    lagging: Sequence[Candidate] = ()


def are_interchangeable(settings: VIPSettings) -> bool:
    """Whether all backends of a VIP get the same kinds of client, and no client belongs to one."""
    is_sticky = settings.persistence is not None or bool(settings.more_ports)
    return settings.scheduler in _EVEN_SCHEDULERS and not is_sticky


def is_no_last_resort(backend: Backend, standing: Standing) -> bool:
    """Whether it stays out when all backends fail. A backup never does, because a sorry server often fails the check."""
    return standing.has_long_failed and not backend.backup


def choose(candidates: Sequence[Candidate], vip: VIP, is_near: Callable[[Backend], bool] | None) -> Choice:
    """Choose among the backends of one service. ``is_near`` is None if the VIP prefers none."""
    settings = vip.settings
    wanted = [candidate for candidate in candidates if candidate.destination.weight]  # weight 0 is an order
    if settings.refuses:
        wanted = _without_superseded(wanted, candidates)
    group = _group_in_charge(wanted, settings)
    if not group:
        return Choice(()) if settings.refuses else _last_resort(wanted)
    used = _without_doubtful(group, wanted, settings)
    lagging = _lagging(used, group, vip.key.protocol)
    if lagging:
        passed_over = set(map(id, lagging))
        used = [candidate for candidate in used if id(candidate) not in passed_over]
    if is_near is None:
        return Choice(used, lagging=lagging)
    return _nearest(used, candidates, is_near)._replace(lagging=lagging)


def _without_superseded(wanted: Sequence[Candidate], candidates: Sequence[Candidate]) -> list[Candidate]:
    """Leave out the former addresses of a host name once its new ones have their check's result, be it good or bad.

    A host that fell back to a former address would give a database a second writer.
    """
    names = ordinary_names(candidate.backend for candidate in candidates)
    names -= ordinary_names(candidate.backend for candidate in candidates if candidate.trouble is Trouble.UNCHECKED)
    return [candidate for candidate in wanted if not is_former_address(candidate.backend, names)]


def _group_in_charge(wanted: Sequence[Candidate], settings: VIPSettings) -> list[Candidate]:
    """The ordinary backends that may work or, if there are none, the backups that may. Doubts play no part here."""
    ordinary = [candidate for candidate in wanted if not candidate.backend.backup]
    backups = [candidate for candidate in wanted if candidate.backend.backup]
    if admitted := _better_than(Trouble.UNPROVEN, ordinary):
        return admitted
    if settings.refuses:
        # Such a VIP says that the wrong backend is worse than none, and an unchecked one may be a replica.
        limit = Trouble.UNCHECKED
    elif ordinary and all(candidate.trouble is Trouble.UNCHECKED for candidate in ordinary):
        return ordinary  # a new VIP must not start on its backup only because that was checked first
    else:
        limit = Trouble.UNHEALTHY
    if admitted := _better_than(Trouble.UNPROVEN, backups):
        return admitted
    return _better_than(limit, ordinary) or _better_than(limit, backups)


def _without_doubtful(group: Sequence[Candidate], wanted: Sequence[Candidate], settings: VIPSettings) -> list[Candidate]:
    """The members of the group that look best. There is at least one."""
    if settings.scheduler == "dh":
        return list(group)  # dh cannot pass a backend over. It would have to be removed, with its connections.
    calm = _better_than(Trouble.STRAINED, group)
    if len(calm) == len(group):
        return calm
    answering = _better_than(Trouble.FLAPPING, group)
    # One that has just returned from a hiccup is waiting, but is as much a sign of overload as the others.
    strained = [candidate for candidate in group if Trouble.STRAINED <= candidate.trouble <= Trouble.OVERLOADED]
    if len(strained) > len(calm):
        return _better_than(Trouble.SUSPECTED, group)  # the whole VIP is overloaded, and needs all the capacity that it has
    listed = [candidate for candidate in wanted if candidate.backend.backup == group[0].backend.backup]
    if 2 * len(answering) < len(listed):
        answering = _better_than(Trouble.OVERLOADED, group)  # too few are in use to keep one waiting that answers
    if answering:
        return answering
    least = min(candidate.trouble for candidate in group)
    return [candidate for candidate in group if candidate.trouble is least]


def _lagging(used: Sequence[Candidate], group: Sequence[Candidate], protocol: Protocol) -> list[Candidate]:
    """Those to pass over. Clients can cause that, so half of the weight stays in use, whatever other doubts there are."""
    named = [candidate for candidate in used if Trouble.NONE < candidate.trouble <= Trouble.LAGGING]
    if not named:
        return []
    if protocol is Protocol.UDP:
        # An error holds for a heavy backend too. Those that could be forged have been limited where their origin is known.
        return named[: len(used) - 1]
    weight = attrgetter("destination.weight")
    room = sum(map(weight, used)) - sum(map(weight, group)) / 2
    lagging = []
    for other in named:
        if weight(other) <= room:
            room -= weight(other)
            lagging.append(other)
    return lagging


def _nearest(used: Sequence[Candidate], candidates: Sequence[Candidate], is_near: Callable[[Backend], bool]) -> Choice:
    """Leave the far backends out while at least half of the near ones are in use."""
    near = [candidate for candidate in used if is_near(candidate.backend)]
    listed: set[BackendKey] = set()
    for backend, destination, *_ in candidates:
        is_stopped = not backend.weight and not destination.weight  # a drained backend still counts
        if not is_stopped and backend.backup == used[0].backend.backup and is_near(backend):
            listed.add(backend.key)
    if not near or 2 * len(near) < len(listed):
        return Choice(used)
    return Choice(near, [candidate for candidate in used if not is_near(candidate.backend)])


def _last_resort(wanted: Sequence[Candidate]) -> Choice:
    """All backends are proved bad. The proof may be wrong, so the VIP *fails open*: it uses those most likely to work."""
    wanted = [candidate for candidate in wanted if not is_no_last_resort(candidate.backend, candidate.standing)]
    if not wanted:
        return Choice(())

    def rank(candidate: Candidate) -> tuple[Trouble, Trouble, bool]:
        # One that even its source calls unhealthy has failed for longer, because our checks are quicker than Docker's.
        return candidate.of_host, candidate.of_server, candidate.backend.is_halted

    least = min(map(rank, wanted))
    best = [candidate for candidate in wanted if rank(candidate) == least]
    # A sorry server, which shows an error page, often fails the VIP's check. It is still better than a backend that does.
    if backups := [candidate for candidate in best if candidate.backend.backup]:
        return Choice(backups, [candidate for candidate in best if not candidate.backend.backup])
    return Choice(best)


def _better_than(limit: Trouble, candidates: Sequence[Candidate]) -> list[Candidate]:
    return [candidate for candidate in candidates if candidate.trouble < limit]
