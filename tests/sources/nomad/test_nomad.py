"""The source follows a double and a real Nomad alike."""

import threading
from contextlib import ExitStack, contextmanager

import pytest
import trio

from pyminuteman.sources.backoff import Backoff
from pyminuteman.sources.nomad import events, services
from pyminuteman.sources.nomad import source as nomad_source
from pyminuteman.sources.options import parse_source
from tests.support.cluster.cluster_namespaces import why_no_cluster_namespaces
from tests.support.nomad.double import NomadDouble
from tests.support.nomad.real import real_nomad
from tests.support.servers.http_double import open_http_double
from tests.support.tools import needs
from tests.support.waiting import PATIENCE_SECONDS, until

pytestmark = pytest.mark.concurrent

WEB = {"web": ["minuteman.vip=tcp://web:80"]}
SHARED = "minuteman.vip=tcp://11.0.0.1:80"


@contextmanager
def in_thread(run):
    """Runs a coroutine function on a loop of its own, in the calling thread's network namespace."""
    is_over = threading.Event()

    async def main():
        async with trio.open_nursery() as nursery:
            nursery.start_soon(run)
            await trio.to_thread.run_sync(is_over.wait)
            nursery.cancel_scope.cancel()

    thread = threading.Thread(target=trio.run, args=(main,))
    thread.start()
    try:
        yield
    finally:
        is_over.set()
        thread.join()


class Reader:
    def __init__(self, place):
        self.source, self.states = parse_source(place), []
        self.status = self.source.status

    async def run(self):
        async with self.source.states() as states:
            async for state in states:
                self.states.append(state)

    def vips(self, state=None):
        """The backends in use, by VIP."""
        vips = (state or self.states[-1]).vips
        return {str(vip.key.host): {str(backend.key) for backend in vip.backends if backend.weight} for vip in vips}

    def has(self, expected):
        until(lambda: self.states and self.vips() == expected, lambda: f"{self.states[-1:]} {self.status} is {expected}")

    def says(self, text):
        def said():
            return f"{self.status.reason} {[state.problems for state in self.states[-1:]]}"

        until(lambda: text in said(), said)

    def is_quiet(self):
        until(lambda: self.states and not self.states[-1].problems and not self.status.failures, lambda: str(self.status))

    def reaches(self, expected):
        """``expected`` gives each job's backends, each with the endpoint at which its own host reaches it."""

        def found():
            vips = (vip for state in self.states[-1:] for vip in state.vips if vip.backends)
            return {vip.key.host.label: [(str(one.key), str(one.local or "")) for one in vip.backends] for vip in vips}

        until(lambda: found() == expected(), lambda: f"{found()} is {expected()}")

    def halted(self):
        vips = (vip for state in self.states for vip in state.vips)
        return {str(backend.key) for vip in vips for backend in vip.backends if backend.is_halted}


@pytest.fixture(params=["double", pytest.param("real", marks=[pytest.mark.servers, needs(why_no_cluster_namespaces())])])
def nomad(request, tmp_path):
    if request.param == "real":
        with real_nomad(tmp_path, has_bridges="bridges" in request.fixturenames) as real:
            yield real
        return
    double = NomadDouble()

    async def serve():
        async with open_http_double(double.answer) as server:
            double.url = server.url
            await trio.sleep_forever()

    with in_thread(serve):
        until(lambda: double.url)
        yield double


@pytest.fixture
def bridges():
    """A test that names this gets two clients with bridge mode."""


@pytest.fixture
def read(nomad, tmp_path, monkeypatch):
    for module in (nomad_source, events):
        monkeypatch.setattr(module, "_BACKOFF", Backoff(0.1, 0.1))
    for name in ("_WAIT_SECONDS", "_RETRY_SECONDS", "_FIRST_EVENT_SECONDS"):
        monkeypatch.setattr(nomad_source, name, 0.2)
    for name in ("_HANDOVER_SECONDS", "_HALTED_SECONDS", "_MANY_HALTED_SECONDS"):
        monkeypatch.setattr(services, name, 0.2)
    (tmp_path / "token").write_text(nomad.token)

    def start(options=f"token-file={tmp_path}/token"):
        reader = Reader(f"nomad:{nomad.url}?{options}")
        stack.enter_context(in_thread(reader.run))
        return reader

    with ExitStack() as stack:
        yield start


@pytest.mark.parametrize("purge", [False, True])
def test_a_job_is_followed_until_it_stops_and_then_its_vip_stays_empty(nomad, read, purge):
    reader = read()
    reader.has({})
    nomad.run("plain", {"plain": ["other"]})
    for count in (1, 3):  # the first instance is updated in place
        nomad.run("web", {"web": [*WEB["web"], "minuteman.check=http:/health"]}, count=count)
        reader.has({"web@default.nomad": nomad.endpoints("web")})
    (vip,), stopped = reader.states[-1].vips, nomad.endpoints("web")
    assert (vip.principal, str(vip.settings.check)) == ("default", "http:/health")

    nomad.stop("web", purge=purge)
    until(lambda: reader.states[-1].vips == (vip.with_backends(()),))
    assert reader.halted() == stopped
    reader.is_quiet()
    # Only a first line of the stream that comes late may have been reported.
    assert {problem.where for state in reader.states for problem in state.problems} <= {"events"}


def test_the_last_instances_of_a_lost_client_stay_in_use(nomad, read):
    nomad.run("web", WEB, count=2)
    reader, expected = read(), {"web@default.nomad": nomad.endpoints("web")}
    reader.has(expected)
    nomad.lose_client()
    until(lambda: not reader.source._services.registrations)
    queries = reader.status.counters["queries"]
    until(lambda: reader.status.counters["queries"] > queries + 2)
    assert all(reader.vips(state) == expected for state in reader.states)


def test_no_job_takes_the_vip_of_another_namespace(nomad, read):
    nomad.run("web", {"web": [*WEB["web"], SHARED]}, namespace="shop")
    reader, of_shop = read(), nomad.endpoints("web", "shop")
    reader.has({"web@shop.nomad": of_shop, "11.0.0.1": of_shop})
    nomad.run("web", {"web": [SHARED, *WEB["web"], "minuteman.vip=tcp://web.shop:80"]}, namespace="abroad")
    others = dict.fromkeys(("web@abroad.nomad", "web.shop@abroad.nomad"), nomad.endpoints("web", "abroad"))
    reader.has({"web@shop.nomad": of_shop, "11.0.0.1": of_shop, **others})
    reader.says("already belongs to service shop/web")

    nomad.stop("web", "shop")
    reader.has({"web@shop.nomad": set(), "11.0.0.1": set(), **others})
    nomad.run("web", {"web": [SHARED]}, namespace="shop")
    until(lambda: reader.vips()["11.0.0.1"] == nomad.endpoints("web", "shop"))
    assert {vip.principal for state in reader.states for vip in state.vips if vip.key.host == "11.0.0.1"} == {"shop"}


def test_a_bad_tag_affects_only_its_service(nomad, read):
    nomad.run("web", WEB)
    nomad.run("odd", {"odd": [SHARED]})
    reader, expected = read(), {"web@default.nomad": nomad.endpoints("web"), "11.0.0.1": nomad.endpoints("odd")}
    reader.has(expected)
    for tags, problem in (
        ([SHARED, "minuteman.check=exec:/bin/true"], "a program"),
        (["minuteman.vip=tcp:/11.0.0.1"], "the form"),
    ):
        nomad.run("odd", {"odd": tags})
        reader.says(problem)
    nomad.run("odd", {"odd": [SHARED]})
    reader.is_quiet()
    assert all(reader.vips(state) == expected for state in reader.states)
    assert not any(vip.settings.check for state in reader.states for vip in state.vips)


def test_missing_rights_and_a_dead_server_are_reported_and_remove_nothing(nomad, read, tmp_path):
    nomad.run("web", WEB)
    nomad.run("web", WEB, namespace="shop")
    expected = {f"web@{namespace}.nomad": nomad.endpoints("web", namespace) for namespace in ("default", "shop")}
    reader = read()
    reader.has(expected)
    for namespaces, cause in (("default",), "service shop/web"), ((), "no namespace"):
        nomad.allow(*namespaces)
        reader.says(cause)
        reader.says("read-job")
        nomad.allow("*")
        reader.is_quiet()
    (tmp_path / "token").write_text("11111111-1111-4111-8111-111111111111")
    reader.says("a valid token")
    (tmp_path / "token").write_text(nomad.token)
    reader.is_quiet()
    with nomad.without_server():
        until(lambda: reader.status.failures)
    reader.is_quiet()
    assert all(reader.vips(state) == expected for state in reader.states)


def test_a_token_for_one_namespace_needs_the_option(nomad, read, tmp_path):
    nomad.run("web", WEB)
    nomad.run("web", WEB, namespace="shop")
    nomad.allow("shop")
    without_token, narrow, named = read(""), read(), read(f"token-file={tmp_path}/token&namespace=shop")
    without_token.says("no namespace")
    narrow.says("set the option namespace")
    nomad.run("web", WEB, namespace="shop", count=2)
    for reader in (narrow, named):
        reader.has({"web@shop.nomad": nomad.endpoints("web", "shop")})
    stopped = nomad.endpoints("web", "shop")
    nomad.stop("web", "shop")
    until(lambda: narrow.halted() == stopped, "a stop is known without events too")
    assert not without_token.states
    named.is_quiet()
    assert all(state.unknown == {None} for state in narrow.states)
    assert not named.states[-1].unknown


def test_a_change_among_many_services_reads_only_its_own_and_their_stop_is_known(nomad, read):
    many = {f"s{number}": [f"minuteman.vip=tcp://s{number}:80"] for number in range(120)}  # Nomad buffers 100 events
    nomad.run("many", many)
    reader = read()
    until(lambda: reader.states and len(reader.vips()) == len(many))
    nomad.run("web", WEB, namespace="new")  # the first stream does not cover it
    reader.has(reader.vips() | {"web@new.nomad": nomad.endpoints("web", "new")})

    def is_cheap(count):
        readings = reader.status.counters["readings"]
        nomad.run("web", WEB, namespace="new", count=count)
        until(lambda: reader.vips()["web@new.nomad"] == nomad.endpoints("web", "new"))
        return reader.status.counters["readings"] == readings

    assert any(map(is_cheap, range(2, 7)))  # on a busy machine, an event may come too late
    nomad.stop("many")
    until(lambda: [name for name, backends in reader.vips().items() if backends] == ["web@new.nomad"])


def on_their_bridges(nomad, *jobs):
    return {job: [(nomad.mapped(job), nomad.inside(job))] for job in jobs}


@pytest.mark.usefixtures("bridges")
def test_an_address_that_other_hosts_have_too_is_replaced_by_the_mapped_port_or_refused(nomad, read):
    reader = read()
    nomad.place("shop", AddressMode="alloc")
    nomad.place("admin", host=1)
    assert nomad.endpoints("shop") == {nomad.inside("admin")}
    nomad.place("six", AddressMode="alloc_ipv6")
    nomad.place("number", AddressMode="alloc", PortLabel="8080")
    nomad.place("routed", network="cni/routed", AddressMode="alloc")
    for host, job in enumerate(("left", "right")):
        nomad.place(job, host, "cni/own", AddressMode="alloc")
    expected = on_their_bridges(nomad, "shop", "admin", "six", "number", "left", "right")
    expected["routed"] = [(nomad.inside("routed"), "")]
    reader.reaches(lambda: expected)
    reader.is_quiet()

    nomad.place("unmapped", AddressMode="alloc", PortLabel="9090")
    reader.says('Add port "LABEL" { to = 9090 }')
    nomad.place("portless", PortLabel="")
    reader.says("it has no port")
    reader.reaches(lambda: expected)
    used = {backend.address for state in reader.states for vip in state.vips for backend in vip.backends}
    assert not [address for address in used if address.startswith(("172.26.", "fd00:"))]


@pytest.mark.usefixtures("bridges")
@pytest.mark.parametrize("has_broker", [True, False])
def test_the_addresses_on_a_bridge_are_followed_through_a_reboot(nomad, read, has_broker):
    if not has_broker:
        nomad.restart_without_broker()
    for job in ("earlier", "earliest"):
        nomad.place(job, tags=[])
        nomad.stop(job)
    nomad.place("shop")
    nomad.place("admin")
    reader, before = read(), on_their_bridges(nomad, "shop", "admin")
    reader.reaches(lambda: before)
    nomad.reboot()
    until(lambda: all(nomad.inside(job) != inside for job, [(_, inside)] in before.items()))
    reader.reaches(lambda: on_their_bridges(nomad, "shop", "admin"))
    if has_broker:
        reader.is_quiet()
    else:
        reader.says("Its event broker is off")
        assert "token" not in str(reader.states[-1].problems)


def test_a_copied_job_gets_the_vip_only_when_the_job_that_has_it_is_gone(nomad, read):
    nomad.run("web", WEB)
    nomad.run("copy", {"copy": WEB["web"]})
    reader = read()
    reader.has({"web@default.nomad": nomad.endpoints("web")})
    assert [vip.service for vip in (*reader.states[-1].vips, *reader.states[-1].rivals)] == ["default/web", "default/copy"]
    nomad.stall("web")
    reader.has({"web@default.nomad": set()})
    assert all(state.vips[0].service == "default/web" for state in reader.states)
    nomad.stop("web")
    reader.has({"web@default.nomad": nomad.endpoints("copy")})


def test_a_job_that_has_died_for_good_keeps_its_vip_until_it_is_stopped(nomad, read, monkeypatch):
    monkeypatch.setattr(services, "KEPT_SECONDS", 0.5)
    monkeypatch.setattr(services, "_REVIEW_SECONDS", 0.5)
    nomad.run("web", WEB)
    reader = read()
    reader.has({"web@default.nomad": nomad.endpoints("web")})
    nomad.fail("web")
    reader.has({"web@default.nomad": set()})
    queries = reader.status.counters["queries"]
    until(lambda: reader.status.counters["queries"] > queries + 20)  # they take several times as long as it is kept
    assert all(state.vips for state in reader.states)
    nomad.stop("web")
    reader.has({})


def test_a_canary_without_our_tag_leaves_the_vip_a_backend_throughout_its_promotion(nomad, read, monkeypatch):
    monkeypatch.setattr(services, "_HANDOVER_SECONDS", PATIENCE_SECONDS)
    nomad.run("web", WEB)
    reader, old = read(), nomad.endpoints("web")
    nomad.run_canary("web", ["canary"])
    reader.has({"web@default.nomad": old})
    nomad.promote("web")
    reader.has({"web@default.nomad": nomad.endpoints("web")})
    assert nomad.endpoints("web") != old
    assert all(reader.vips(state)["web@default.nomad"] for state in reader.states)
