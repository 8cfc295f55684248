"""The page of a real node in a real browser: it never calls old data current, and it can be shared and watched.

Time limits are counted in ticks of the page's own timer, which a busy machine delays as it delays the page.
"""

import re
import subprocess
import sys
from collections.abc import Iterator
from contextlib import contextmanager
from operator import itemgetter
from pathlib import Path
from urllib.parse import quote

import pytest

from tests.support.browser import Browser, browser
from tests.support.page_node import TOKEN, PageNode, backends_of, free_place, page_node, title_of, vip_of
from tests.support.tools import tool
from tests.support.waiting import until

pytestmark = pytest.mark.servers

PHONE, DESKTOP = (390, 720), (1280, 720)
ON_BOTH = pytest.mark.parametrize(
    "window", [pytest.param(PHONE, id="phone"), pytest.param(DESKTOP, id="desktop", marks=pytest.mark.variant)]
)
PUT = "const at = document.querySelector(arguments[0]); at.value = arguments[1]; at.dispatchEvent(new Event(arguments[2]))"
LINE = "[...document.querySelectorAll('.vip')].find((line) => line.querySelector('.name').textContent === arguments[0])"
ANSWERS = "performance.getEntriesByType('resource').filter((entry) => entry.name.includes('/v1/'))"


@pytest.fixture(scope="module")
def chromium() -> Iterator[Browser]:
    tool("chromium")
    tool("chromedriver", "chromium-driver")
    with browser() as page:
        page.driver.execute_cdp_cmd("Security.setIgnoreCertificateErrors", {"ignore": True})  # its issuer is the test
        yield page


@pytest.fixture
def page(chromium: Browser) -> Iterator[Browser]:
    yield chromium
    complaints = [text for text in chromium.complaints() if "Failed to load resource" not in text]
    chromium.driver.get("about:blank")
    assert complaints == []


@pytest.fixture
def few(tmp_path: Path) -> Iterator[PageNode]:
    with page_node(tmp_path, 5) as node:
        yield node


@pytest.fixture(scope="module")
def many(tmp_path_factory: pytest.TempPathFactory) -> Iterator[PageNode]:
    """Its first VIP is degraded, and its second is down."""
    with page_node(tmp_path_factory.mktemp("many"), 300) as node:
        node.set_healthy([backends_of(0)[0], *backends_of(1)], healthy=False)
        yield node


@pytest.fixture(scope="module")
def mixed(tmp_path_factory: pytest.TempPathFactory) -> Iterator[PageNode]:
    """``payments`` has a drained backend and a failed one. Of ``large``, the first 60 have weight 0, and the last fails."""
    titles = ["payments", "downloads", "shop", "shop", "100% sure"]
    vips = [{"listen": vip_of(at), "title": title, "backend": backends_of(at)} for at, title in enumerate(titles)]
    backends = [{"address": "10.3.0.1", "port": 8000 + at, "weight": int(at >= 60)} for at in range(300)]
    vips.append({"listen": vip_of(5), "title": "large", "backend": backends})
    with page_node(tmp_path_factory.mktemp("mixed"), vips) as node:
        drained, failed = backends_of(0)
        node.drain(backend=drained)
        node.set_healthy([failed, "10.3.0.1:8299"], healthy=False)
        node.drain(node="web1", reason="new disk")
        yield node


def live(page: Browser) -> None:
    page.until("the page is live", lambda: page.text(".connection") == "live")


def show(page: Browser, node: PageNode, window: tuple[int, int], link: str = "") -> None:
    page.open(node.url + link, *window)
    live(page)


def within(page: Browser, seconds: int, expression: str) -> None:
    script = f"""globalThis.ticks = null; let count = 0;
        const timer = setInterval(() => {{
            if (({expression}) || ++count > arguments[0]) {{ ticks = count; clearInterval(timer); }}
        }}, 500)"""
    page.run(script, 2 * seconds)
    page.until_true("ticks !== null")
    assert page.run("return ticks") <= 2 * seconds, f"not within {seconds} s: {expression}"


def is_on_screen(page: Browser, element: str, *arguments: object) -> bool:
    """Whether all of it is in the window, and nothing covers it."""
    script = f"""const element = {element}, box = element?.getBoundingClientRect();
        return Boolean(box) && box.top >= 0 && box.bottom <= innerHeight
            && element.contains(document.elementFromPoint(box.left + box.width / 2, box.top + box.height / 2))"""
    return bool(page.run(script, *arguments))


def open_line(page: Browser, number: int) -> None:
    page.run(f"globalThis.line = {LINE}; line.scrollIntoView({{block: 'center'}}); line.firstChild.click()", vip_of(number))
    page.until_true("line.open && line.querySelector('tbody tr')")


def names(page: Browser, selector: str = ".vip") -> list[str]:
    return list(page.run("return [...document.querySelectorAll(arguments[0])].map(n => n.textContent)", f"{selector} .name"))


@contextmanager
def windows(page: Browser) -> Iterator[str]:
    """Closes the tabs and windows that the block opens."""
    first = page.driver.current_window_handle
    try:
        yield first
    finally:
        for handle in set(page.driver.window_handles) - {first}:
            page.driver.switch_to.window(handle)
            page.driver.close()
        page.driver.switch_to.window(first)


@pytest.mark.parametrize(
    ("window", "known"),
    [
        pytest.param(PHONE, "1 of 2 backends in use", id="phone"),
        pytest.param(DESKTOP, "All is well", id="desktop", marks=pytest.mark.variant),
    ],
)
def test_the_first_line_says_that_the_daemon_is_frozen(
    page: Browser, few: PageNode, window: tuple[int, int], known: str
) -> None:
    if known != "All is well":
        few.set_healthy(backends_of(0)[:1], healthy=False)
    show(page, few, window)
    page.until("the state", lambda: known in page.text(".summary"))
    page.run("document.querySelector('.vip').open = true; scrollTo(0, 1e6)")
    few.freeze()
    within(page, 10, "document.querySelector('.summary').innerText.startsWith('The daemon has not answered since ')")
    assert re.search(f"Last known:.*{known}", page.text(".summary"), re.DOTALL)
    assert page.run("return scrollY") > 200
    assert is_on_screen(page, "document.querySelector('.summary')")
    assert re.fullmatch(r"as of \d+ s ago", page.text(".vip .age"))
    few.thaw()
    page.until("the first line", lambda: "Last known" not in page.text(".summary"))


def test_a_slow_daemon_or_a_sleeping_computer_raises_no_alarm(page: Browser, few: PageNode) -> None:
    show(page, few, PHONE)
    # On a machine that is so busy that no answer has come, the alarm is true.
    page.run(f"""globalThis.alarms = [];
        const summary = document.querySelector('.summary');
        const isSilent = () => performance.now() - Math.max(...{ANSWERS}.map((entry) => entry.responseEnd)) > 6000;
        new MutationObserver(() => summary.matches('.is-unknown') && !isSilent() && alarms.push(summary.innerText))
            .observe(summary, {{attributes: true}})""")
    page.driver.set_network_conditions(latency=3000, throughput=-1)
    try:
        page.until_true(f"{ANSWERS}.some((entry) => entry.duration >= 3000)")
        page.run("const now = Date.now; Date.now = () => now() + 3600e3; globalThis.wokeAt = performance.now()")
        page.until("it admits the age", lambda: "showing data from" in page.text(".connection"))
        page.until_true(f"{ANSWERS}.some((entry) => entry.startTime > wokeAt + 1000)")
    finally:
        page.driver.delete_network_conditions()
    live(page)
    assert page.run("return alarms") == []


def test_an_open_row_follows_the_check_of_a_drained_backend(page: Browser, few: PageNode) -> None:
    place = backends_of(2)[0]
    few.drain(backend=place)
    few.drain(node="web1")
    show(page, few, PHONE)
    open_line(page, 2)
    check = "line.querySelector('[data-title=\"Last check\"]').innerText"
    page.until_true(f"{check}.startsWith('passed')")
    few.set_healthy([place], healthy=False)  # which changes no state, and causes no event
    within(page, 5, f"{check}.startsWith('failed') || line.querySelector('.age')?.innerText")
    page.until_true(f"{check}.startsWith('failed') && !line.querySelector('.age').innerText", seconds=20)  # all come after 30 s
    assert re.fullmatch(rf"{place} drained by [^:]+", page.run(f"return {LINE}.querySelector('.why').textContent", vip_of(2)))
    assert re.fullmatch("by [^:]+", page.text("#members td.why"))


def test_times_after_a_restart_and_a_new_token_over_tls(page: Browser, tmp_path: Path) -> None:
    with page_node(tmp_path, 5, tls=True) as node:
        drained, failed = backends_of(0)
        node.drain(backend=drained)
        node.set_healthy([failed], healthy=False)
        drained_at = node.backend(drained)["drain"]["at"]
        node.stop()
        node.start()
        until(lambda: node.backend(failed)["failing"], "it fails again")
        show(page, node, PHONE)
        assert page.run("return location.protocol") == "https:"
        open_line(page, 0)
        cells = "[...line.querySelectorAll('[data-title=Since]')].map(c => [c.innerText, c.querySelector('time').dateTime])"
        (found, _), (exact, exact_at) = page.run(f"return {cells}")
        assert (exact_at, "at least" in exact) == (drained_at, False)
        assert found.startswith("at least since ")
        assert " at least since " in page.text(".findings")
        assert re.search(r"times in \w+", page.text("header"))
        command = [sys.executable, "-m", "pyminuteman", "backends", "--out", "--socket", str(node.socket)]
        assert " at least since " in subprocess.run(command, capture_output=True, text=True, check=True).stdout

        node.set_healthy([failed], healthy=True)
        until(lambda: not node.backend(failed)["failing"], "it is back")
        node.set_healthy([failed], healthy=False)
        page.until("a failure that it has watched", lambda: re.search(r"(?<!at least) since ", page.text(".findings")))

        node.stop()
        page.until("it is gone", lambda: page.text(".summary").startswith("The daemon has not answered since "))
        node.start(token="another-token-than-before")  # noqa: S106 - for a node on loopback
        page.until("it says why", lambda: page.text(".summary").startswith("The daemon no longer accepts your token."))


@ON_BOTH
def test_a_link_brings_its_target_into_view(page: Browser, many: PageNode, window: tuple[int, int]) -> None:
    def has_arrived(text: str) -> None:
        live(page)
        assert text in page.text(".target")
        assert is_on_screen(page, "document.querySelector('.target')")

    show(page, many, window, f"#vip={vip_of(119)}")
    has_arrived(backends_of(119)[0])
    page.run("scrollTo(0, 0)")
    page.driver.refresh()
    has_arrived(backends_of(119)[0])
    for number, name in ((299, title_of(299)), (53, "cafe 53"), (170, vip_of(170).removeprefix("tcp://"))):
        page.run("location.hash = arguments[0]", f"#vip={quote(name)}")
        page.until_true(f"{LINE}?.matches('.target')", vip_of(number))
        has_arrived(backends_of(number)[0])
    show(page, many, window, "#node=web1")
    has_arrived("web1")


@ON_BOTH
def test_an_opened_row_stays_in_view_when_it_moves(page: Browser, many: PageNode, window: tuple[int, int]) -> None:
    def change(state: str, *, healthy: bool) -> None:
        many.set_healthy(backends_of(180)[:1], healthy=healthy)
        page.until_true("line.dataset.state === arguments[0]", state)
        assert is_on_screen(page, "line.firstChild")

    show(page, many, window)
    open_line(page, 180)
    change("degraded", healthy=False)
    if window == DESKTOP:  # it also stays when it no longer matches
        page.run(PUT, "#vips select", "degraded", "change")
    change("up", healthy=True)


@ON_BOTH
def test_the_filter_knows_states_ignores_accents_and_can_be_cleared(
    page: Browser, many: PageNode, window: tuple[int, int]
) -> None:
    def find(text: str) -> list[str]:
        page.run(PUT, "#vips input", text, "input")
        return names(page)

    show(page, many, window)
    page.until("the states", lambda: names(page, ".vip:not([data-state=up])") == [vip_of(1), vip_of(0)])
    open_line(page, 7)
    before = names(page)
    for end in range(1, len("service-299") + 1):
        find("service-299"[:end])
    assert names(page, ".vip[open]") == [vip_of(299)]
    assert find("") == before
    assert names(page, ".vip[open]") == [vip_of(7)]
    assert find("Down") == [vip_of(1)]
    assert find("degraded") == [vip_of(0)]
    assert find("failed") == [vip_of(1), vip_of(0)]
    assert find("cafe") == find("CAFÉ") == [vip_of(number) for number in range(3, 300, 50)]


def test_ten_tabs_work_hidden_or_side_by_side(page: Browser, few: PageNode) -> None:
    with windows(page) as first:
        show(page, few, PHONE)
        page.run("""globalThis.changes = [];
            document.addEventListener('visibilitychange', () => changes.push(performance.now()))""")
        page.driver.switch_to.new_window("tab")  # which hides the first
        show(page, few, PHONE)
        for _ in range(8):
            page.driver.execute_cdp_cmd("Target.createTarget", {"url": few.url, "newWindow": True, "width": 390, "height": 720})
        page.until("ten tabs", lambda: len(page.driver.window_handles) == 10)
        few.set_healthy(backends_of(0), healthy=False)
        for handle in (*(set(page.driver.window_handles) - {first}), first):
            page.driver.switch_to.window(handle)
            page.until_true("document.querySelector('.vip[data-state=down]') && document.querySelector('.events .is-down')")
            live(page)
        hidden_at, shown_at = page.run("return changes")
        asked_at = page.run(f"return {ANSWERS}.map((entry) => entry.startTime)")
        assert [at for at in asked_at if hidden_at < at < shown_at] == []
        assert "Last known" not in page.text(".summary")


def test_the_page_is_never_green_while_a_restarted_node_misses_a_member(page: Browser, tmp_path: Path) -> None:
    first = free_place()
    with (
        page_node(tmp_path / "a", 1, name="a", bind=first) as a,
        page_node(tmp_path / "b", 0, name="b", bind=free_place(), contacts=[first]),
        page_node(tmp_path / "c", 0, name="c", bind=free_place(), contacts=[first]) as c,
    ):
        show(page, a, DESKTOP)
        page.until("all are there", lambda: page.text(".summary") == "All is well: 1 VIP, 3 nodes")
        c.kill()
        page.until("c is missed", lambda: page.text(".summary").startswith("c down"))
        page.run("""globalThis.green = [];
            const summary = document.querySelector('.summary');
            new MutationObserver(() => summary.matches('.is-good') && green.push(summary.innerText))
                .observe(summary, {attributes: true})""")
        a.stop()
        a.start()
        answers = []

        def lists_c() -> bool:
            answers.append(a.get("/v1/status"))
            return bool(answers[-1]["members"]["down"])

        until(lists_c, "c is listed again")
        within(page, 8, "document.querySelector('#members .is-down') && document.querySelector('.findings .is-down')")
        assert page.run("return green") == []
        for status in answers:
            assert status["state"] != "running"
            assert status["summary"]["verdict"] != "good"
            assert status["members"]["down"] or "c" in status["summary"]["text"].split()
        events = page.run("return [...document.querySelectorAll('.events li .mark')].map(mark => mark.textContent)")
        first_event = min(a.get("/v1/events?format=json&brief=true")["events"], key=itemgetter("time"))
        assert first_event["text"] in events[: events.index("The daemon has restarted.")]

        c.start()
        page.until("c is back", lambda: page.text(".summary") == "All is well: 1 VIP, 3 nodes")


def test_the_first_line_names_a_drain_beside_a_failure_and_keeps_its_times(page: Browser, mixed: PageNode) -> None:
    show(page, mixed, DESKTOP)
    cause = "(payments) is down: 1 backend fails its health check, and 1 is drained"
    assert cause in page.text(".findings")
    assert cause in page.text("#events")
    has_times = page.run(
        "return [...document.querySelectorAll('.summary li')].map(item => item.querySelector('time') !== null)"
    )
    assert has_times == 4 * [True]


def test_a_large_vip_shows_its_failed_backend_first_and_can_be_shortened_again(page: Browser, mixed: PageNode) -> None:
    def click(words: str) -> int:
        script = """[...line.querySelectorAll('button')].find(b => !b.hidden && b.innerText === arguments[0]).click();
            return line.querySelectorAll('tbody tr').length"""
        return int(page.run(script, words))

    show(page, mixed, PHONE)
    open_line(page, 5)
    assert page.run("return line.querySelector('tbody th').innerText") == "10.3.0.1:8299"
    assert [click("Show 200 more of 300 backends"), click("Show all 300 backends"), click("Show fewer")] == [250, 300, 50]
    assert is_on_screen(page, "line.querySelector('button')")


def test_a_browser_is_told_that_its_token_is_wrong(page: Browser, mixed: PageNode) -> None:
    address = mixed.url.partition("@")[2].replace("127.0.0.1", "localhost")  # where the browser has no token yet
    for login in ("anna:wrong", f"{TOKEN}:"):
        page.open(f"http://{login}@{address}")
        assert page.text().startswith("The token is wrong")
        assert "Enter any user name, and the token as the password." in page.text()
    page.open(f"http://anna:{TOKEN}@{address}?login")
    live(page)


def test_links_forgive_spelling_and_name_what_else_they_could_mean(page: Browser, mixed: PageNode) -> None:
    def follow(link: str, text: str) -> None:
        page.run("location.hash = arguments[0]", link)
        within(page, 2, f"document.querySelector('.target')?.innerText.includes('{text}')")

    show(page, mixed, PHONE)
    follow("#vip=shop", f"Also called shop: {vip_of(3)}")
    follow("#vip=100% sure", vip_of(4))
    follow("#node=WEB1", "web1")
    page.run("location.hash = '#vip=gone'")
    page.until("the notice", lambda: is_on_screen(page, "document.querySelector('[data-part=missing]')"))


def test_filters_take_several_words_and_the_page_fits_a_small_phone(page: Browser, mixed: PageNode) -> None:
    def find(text: str) -> list[str]:
        page.run(PUT, "#vips input", text, "input")
        return names(page)

    show(page, mixed, (320, 640))
    assert page.run("return document.documentElement.scrollWidth") == 320
    assert find("payments down") == find("down") == [vip_of(0)]
    assert find("downl") == [vip_of(1)]
    assert find("large failed") == [vip_of(5)]
    page.run(PUT, "#members input", "new disk", "input")
    assert names(page, "#members") == ["web1"]
    page.run("document.querySelector('header a[href=\"#members\"]').click()")
    assert is_on_screen(page, "document.querySelector('#members h2')")
