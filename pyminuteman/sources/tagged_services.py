"""Builds VIPs from the services of a registry with tags: Consul or Nomad. Pure.

A service becomes a VIP in one of two ways, and the first wins:

- **mapped**: the source's options name the service and describe the VIP, except for its backends;
- **tagged**: instances carry ``minuteman.vip=tcp://198.18.0.1:80`` (or ``tcp://web:80``), and more tags for settings. Only
  instances with a VIP's tag are its backends, so a new version can move to a new VIP. The service is the VIP's principal.

A VIP takes its settings from its own instances, including those that fail.
Tags and not meta, because the catalog lists only tags: a VIP must not vanish when none of its instances passes its checks.

An invalid tag changes nothing: known VIPs keep their settings, even if no tag names them any more, and new ones are
:attr:`~pyminuteman.sources.base.SourceState.unknown`. The result does not depend on the order within responses.
"""

from collections.abc import Callable, Collection, Iterable, Iterator, Mapping, Sequence
from contextlib import contextmanager, suppress
from dataclasses import dataclass, field, replace
from functools import cached_property
from types import MappingProxyType

from pyminuteman._util.urls import quotable
from pyminuteman.sources.base import SourceError, SourceProblem, SourceState
from pyminuteman.sources.document import parse_vip, plain_without_backends
from pyminuteman.sources.instances import BACKUP, Instance, Offer, Rows
from pyminuteman.sources.results import Results
from pyminuteman.sources.tags import (
    FRAMEWORK,
    SETTINGS,
    TAG_PREFIX,
    VIPS_MAX,
    claimed_key,
    is_claim,
    own_tags,
    setting,
    shown_value,
    unexpected,
    vip_document,
    wrong_settings,
)
from pyminuteman.vips.health_check import without_secrets
from pyminuteman.vips.model import VIP, InvalidVIPError, VIPKey


def assemble(
    mapped: Mapping[str, Mapping[str, object]],
    catalog: Mapping[str, Iterable[str]],
    instances: Mapping[str, Sequence[Instance]],
    *,
    with_agents: bool,
    last: SourceState | None = None,
    hidden: Collection[str] = (),
    failing: Mapping[str, Sequence[frozenset[str]]] = MappingProxyType({}),
    framework_of: Callable[[str], str] = lambda _service: FRAMEWORK,
    seniority: Mapping[str, int] = MappingProxyType({}),
    results: Results | None = None,
) -> SourceState:
    """Build the complete state.

    Args:
        mapped: Services and the documents of their VIPs, without backends.
        catalog: Services and all their tags, with the prefix.
        instances: The instances of every service that is mapped or claims a VIP.
        with_agents: Whether a backend is reachable only while its node is.
        last: The previous state.
        hidden: Services with instances that are hidden by ACLs or unresolved.
        failing: The tags of each instance that fails, as far as they are known. They still count for its VIP's settings.
        framework_of: Gives the framework of a service's named VIPs.
        seniority: The services with lower numbers have the first claim on a VIP that none had before.
        results: What the previous state was built of. The caller begins its rounds.
    """
    results = results or Results()
    claims = _Claims(results, with_agents=with_agents, hidden=hidden)
    for service in sorted(mapped):
        claims.add(service, None, mapped[service], tuple(instances.get(service, ())))
    before: dict[str, list[VIP]] = {}
    for vip in last.vips if last else ():
        before.setdefault(vip.principal, []).append(vip)
    tagged: dict[str, _ServiceTags] = {}
    for service in sorted(catalog.keys() - mapped.keys(), key=lambda service: (seniority.get(service, 0), service)):
        with claims.alone(service):
            tagged[service] = results.of(
                service,
                _ServiceTags,
                (service, framework_of(service)),
                frozenset(catalog[service]),
                tuple(instances.get(service, ())),
                tuple(failing.get(service, ())),
                before.get(service, ()),
            )
            tagged[service].reserve(claims)
    for service, tags in tagged.items():
        with claims.alone(service):
            tags.claim(claims)
    state = SourceState.of(claims.vips.values(), claims.problems, claims.unknown)
    return replace(state, rivals=tuple(claims.rivals), holder_wins=True, seniority=seniority)


@dataclass(slots=True)
class _Wishes:
    """What one service's tags ask for, whatever other services do."""

    vips: list[tuple[VIPKey, Mapping[str, object], Sequence[Instance]]] = field(default_factory=list)
    problems: list[str] = field(default_factory=list)
    unknown: set[VIPKey | None] = field(default_factory=set)


class _Claims:
    """Assigns each VIP to the service that had it before, or else to the first that claims it. The others are its rivals."""

    def __init__(self, results: Results, *, with_agents: bool, hidden: Collection[str]) -> None:
        self._results = results
        self._with_agents = with_agents
        self._hidden = hidden
        self._owners: dict[VIPKey, str] = {}
        self.vips: dict[VIPKey, VIP] = {}
        self.rivals: list[VIP] = []
        self.problems: list[SourceProblem] = []
        self.unknown: set[VIPKey | None] = set()

    def add(self, service: str, tagged: VIPKey | None, document: Mapping[str, object], backends: Sequence[Instance]) -> None:
        """``tagged`` is the key in the service's tag, and None if the operator has mapped the service."""
        principal = "" if tagged is None else service
        rows = self._results.of((service, tagged), Rows, self._with_agents)
        offer = self._results.of((service, tagged), Offer, document, backends, principal, rows)
        try:
            key = offer.key
        except SourceError as error:
            self.problem(service, str(error))
            self.unknown.add(None)
            return
        if self._owners.get(key, service) != service:
            self._add_rival(service, key, offer)
            return
        if service in self._hidden and not backends:
            self.unknown.add(key)  # it may have hidden backends
            return
        try:
            vip, problems = offer.built
        except (SourceError, InvalidVIPError) as error:
            self.problem(service, str(error))
            self.unknown.add(key)
            return
        self.problems += problems
        self._owners[key], self.vips[key] = service, vip

    def _add_rival(self, service: str, key: VIPKey, offer: Offer) -> None:
        reason = f"{key} already belongs to service {self._owners[key]}"
        if key in self.vips and not self.vips[key].principal:  # the operator has mapped it, so no tag may ever take it
            self.problem(service, reason)
            return
        self.problem(service, f"{reason}, unless the policy refuses that one, or this one has had it all along")
        with suppress(SourceError, InvalidVIPError):  # reported once the service has the VIP
            self.rivals.append(offer.built[0])

    def reserve(self, key: VIPKey, service: str) -> None:
        self._owners.setdefault(key, service)

    @contextmanager
    def alone(self, service: str) -> Iterator[None]:
        """Keep any error of the block with this service."""
        try:
            yield
        except Exception as error:  # noqa: BLE001 - reported; the other services go on
            self.problem(service, str(error) if isinstance(error, SourceError) else unexpected(error))
            self.unknown.add(None)

    def problem(self, service: str, reason: str) -> None:
        problem = SourceProblem(f"service {service}", reason)
        if problem not in self.problems[-len(SETTINGS) :]:  # several VIPs may have the same instances
            self.problems.append(problem)


class _ServiceTags:
    """Reads the tags of one service. ``names`` are its own, and that of its framework."""

    def __init__(
        self,
        names: tuple[str, str],
        tags: Iterable[str],
        instances: Sequence[Instance],
        failing: Sequence[frozenset[str]],
        before: Iterable[VIP],
    ) -> None:
        self._service, self._framework = names
        self._tags = sorted(own_tags(tags))
        self._instances = instances
        self._failing = failing
        listed = {instance.tags for instance in instances}
        self._unlisted = sorted(set(self._tags).difference(*failing, *listed))
        """The tags of instances of which nothing is known, because a query leaves them out or they have just gone."""
        self._before = {vip.key: vip for vip in before}
        self._named: dict[VIPKey, set[str]] = {}
        self._unreadable: dict[str, str] = {}
        claiming = list(filter(is_claim, set(self._tags).union(*listed)))
        if len(claiming) > VIPS_MAX:
            raise SourceError(f"its tags describe more than {VIPS_MAX} VIPs, so all are ignored")
        for tag in claiming:
            try:
                self._named.setdefault(claimed_key(tag, self._framework), set()).add(tag)
            except SourceError as error:
                self._unreadable[tag] = str(error)

    def reserve(self, claims: _Claims) -> None:
        """Keep the VIPs that it had and still names, so that a newcomer, whom the policy may refuse, cannot take them."""
        for key in self._before.keys() & self._named.keys():
            claims.reserve(key, self._service)

    def claim(self, claims: _Claims) -> None:
        """Claim the tagged VIPs, and the previous ones that an invalid tag may refer to."""
        for key, document, backends in self._wishes.vips:
            claims.add(self._service, key, document, backends)
        for reason in self._wishes.problems:
            claims.problem(self._service, reason)
        claims.unknown |= self._wishes.unknown

    @cached_property
    def _wishes(self) -> _Wishes:
        wishes = _Wishes(problems=list(self._unknown_tags()))
        named = [key for key, tags in self._named.items() if not tags.isdisjoint(self._tags)]
        for key in sorted(named, key=lambda key: key.sort_key):
            backends = self._backends(key)
            document = self._document(key, self._settings(key, backends, wishes), wishes)
            if document is not None:
                wishes.vips.append((key, document, backends))
        unreadable = sorted(self._unreadable.keys() & set(self._tags))
        lost = [vip for key, vip in self._before.items() if key not in named] if unreadable else []
        wishes.vips += [(vip.key, plain_without_backends(vip), self._backends(vip.key)) for vip in lost]
        for tag in unreadable:
            outcome = f"{', '.join(str(vip.key) for vip in lost)} stays" if lost else "no VIP that it may refer to is removed"
            wishes.problems.append(f"tag {_shown(tag)}: {self._unreadable[tag]}; until it is fixed, {outcome}")
            wishes.unknown |= set() if lost else {None}
        return wishes

    def _document(self, key: VIPKey, settings: Mapping[str, str], wishes: _Wishes) -> Mapping[str, object] | None:
        """Build the VIP's document. If a setting is invalid, use the previous settings, or return None without any."""
        document = vip_document(min(self._named[key]).partition("=")[2], self._framework)
        wrong = wrong_settings(document, settings)
        if not wrong:
            return document | {name: setting(name, value) for name, value in settings.items()}
        before = self._before.get(key)
        outcome = f"the settings of {key} stay as they were" if before else f"{key} is left unchanged"
        for name, reason in wrong.items():
            tag = _shown(f"{name}={shown_value(name, settings[name])}")
            wishes.problems.append(f"tag {tag}: {reason}; until it is fixed, {outcome}")
        if before is None:
            wishes.unknown.add(key)
            return None
        return plain_without_backends(before)

    def _backends(self, key: VIPKey) -> list[Instance]:
        """Instances with the VIP's tag. One with an invalid tag stays in its VIP, or joins a VIP that no instance names."""
        tags = self._named.get(key, ())
        naming = [instance for instance in self._instances if not instance.tags.isdisjoint(tags)]
        if not self._unreadable or not self._before:
            return naming
        before = {(backend.address, backend.port) for backend in self._before[key].backends} if key in self._before else set()
        doubtful = (instance for instance in self._instances if not instance.tags.isdisjoint(self._unreadable))
        chosen = {instance for instance in doubtful if not naming or (instance.address, instance.port) in before}.union(naming)
        return [instance for instance in self._instances if instance in chosen]

    def _unknown_tags(self) -> Iterator[str]:
        for tag in self._tags:
            name, _, value = tag.partition("=")
            if name in SETTINGS or name == BACKUP or is_claim(tag):
                continue
            known = ", ".join(sorted({*SETTINGS, BACKUP, "vip"}))
            shown = without_secrets(tag)
            if value and name.isidentifier():
                shown = f"{name}={without_secrets(value)}"
            yield f"unknown tag {TAG_PREFIX + shown!r:.60}; valid tags are {known}"

    def _settings(self, key: VIPKey, backends: Sequence[Instance], wishes: _Wishes) -> dict[str, str]:
        """Read a VIP's settings from the tags of its instances. If they disagree, the first wins."""
        candidates: dict[str, dict[str, None]] = {}
        own = [instance.tags for instance in backends]
        own += [tags for tags in self._failing if not tags.isdisjoint(self._named[key])]
        for tags in dict.fromkeys(own):
            for name, value in _settings_in(sorted(tags)):
                candidates.setdefault(name, {})[value] = None
        settings: dict[str, str] = {}
        for name, (chosen, *others) in candidates.items():
            settings[name] = chosen
            if others:
                shown = ", ".join(shown_value(name, value) for value in sorted(others))
                wishes.problems.append(f"its instances disagree on {name}: using {shown_value(name, chosen)}, not {shown}")
        # Nothing says which VIP an unlisted tag is for. If there is only one, it still must not get a canary's.
        takes_all = len(self._named) == 1 and (not own or key not in self._before)
        for name, value in _settings_in(self._unlisted):
            if name not in settings and (takes_all or self._has_already(key, name, value)):
                settings[name] = value
        return settings

    def _has_already(self, key: VIPKey, name: str, value: str) -> bool:
        before = self._before.get(key)
        if before is None:
            return False
        try:
            return parse_vip(plain_without_backends(before) | {name: setting(name, value)}, "").settings == before.settings
        except SourceError:
            return False


def _settings_in(tags: Iterable[str]) -> Iterator[tuple[str, str]]:
    for tag in tags:
        name, _, value = tag.partition("=")
        if name in SETTINGS:
            yield name, value


def _shown(tag: str) -> str:
    name, equals, value = tag.partition("=")
    return f"{TAG_PREFIX}{quotable(name)}{equals}{value if name == 'check' else quotable(value)}"[:60]
