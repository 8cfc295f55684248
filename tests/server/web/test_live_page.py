"""The page of a real daemon in a real browser: five of them run on a real kernel, traffic flows, one dies and returns.

They are the demo's, which pauses after each change until the page has shown it. The demo's own claims have deadlines that
only a quiet machine keeps, so it is told to keep going here. `make demo` checks them.
"""

import re

import pytest

from pyminuteman.testing.network_namespace import why_no_host_ipvs
from pyminuteman.testing.pytest_kernel import require_guest
from tests.support.browser import Browser, browser
from tests.support.running_demo import running_demo
from tests.support.tools import tool
from tests.support.waiting import PATIENCE_SECONDS

pytestmark = pytest.mark.servers

NAMES = [f"n{number}" for number in range(5)]
SECONDS = PATIENCE_SECONDS
STATES = """return Object.fromEntries([...document.querySelectorAll('.node')].map(
    n => [n.getAttribute('aria-label').split(',')[0], n.querySelector('.shape').getAttribute('href')]))"""
ROWS = "return [...document.querySelectorAll('.vip tbody tr')].map(row => row.innerText)"
VIPS = "return [...document.querySelectorAll('.vip summary .name')].map(name => name.innerText)"
LABELS = "return [...document.querySelectorAll('.node')].map(node => node.getAttribute('aria-label'))"
ROUND = "#shape-round"


@pytest.fixture(autouse=True)
def kernel(request: pytest.FixtureRequest) -> None:
    if why_no_host_ipvs():
        require_guest(request.config)


def shows_value(page: Browser, what: str, script: str, expected: object) -> None:
    page.until(f"{what}: {expected}", lambda: page.run(script) == expected, SECONDS)


def shows(page: Browser, script: str, *words: str) -> None:
    """Wait until one of the script's texts has all these words."""
    page.until(f"shown: {words}", lambda: any(all(word in text for word in words) for text in page.run(script)), SECONDS)


def opened(page: Browser, url: str) -> None:
    """Load the page until it is there.

    The first look makes its template, which takes a busy guest longer than a request may.
    """

    def there() -> object:
        page.open(url)
        return page.run("return document.querySelector('.connection') !== null")

    page.until("the page", there, SECONDS)
    page.until("live", lambda: page.text(".connection") == "live", SECONDS)


def rows(page: Browser) -> dict[str, str]:
    """Those of the tasks, by node. The server behind the floating address is on no node."""
    return {name: text for text in page.run(ROWS) for name in NAMES if name in text.split()}


def test_the_page_shows_what_the_cluster_does() -> None:
    tool("chromium")
    tool("chromedriver", "chromium-driver")
    with (
        browser() as page,
        running_demo("--stay", "--pause", "--keep-going", "--rate", "40", "--seconds-per-step", "5") as demo,
    ):
        url = demo.wait("web page, while it runs:")
        with demo.paused():  # three tasks
            opened(page, url)
            shows_value(page, "nodes", STATES, dict.fromkeys(NAMES, ROUND))
            assert page.text("[data-field=me]") == "n0"
            page.until("all alive", lambda: page.text("[data-note=members]") == "5 alive", SECONDS)
        with demo.paused():  # five
            page.until("a row for each task", lambda: sorted(rows(page)) == NAMES, SECONDS)
            assert sorted(page.run(VIPS)) == ["tcp://10.61.1.1:80", "tcp://198.18.0.1:80"]
            page.until("rates", lambda: re.fullmatch(r"\d\d+ conn/s", page.text(".top .rate")), SECONDS)
        with demo.paused():  # n2 is drained
            shows(page, ROWS, "10.61.0.3:8000", "0 of 1", "drained", "new disk")
        with demo.paused():  # the task of n1 is dead
            shows(page, ROWS, "10.61.0.2:8000", "0 of 1", "failed", "it fails its health check")
        with demo.paused():  # n3 is dead
            shows(page, ROWS, "10.61.0.4:8000", "0 of 1", "failed", "its host is out of reach")
            shows(page, LABELS, "n3, down")
        with demo.paused():  # and back
            shows_value(page, "nodes", STATES, dict.fromkeys(NAMES, ROUND))
            page.until("all in", lambda: page.text("[data-note=vips]") == "6 of 6 backends in use", SECONDS)

        demo.wait("all is said")
        shows(page, "return [document.querySelector('.events').innerText]", "host n3 is reachable again")
        events = page.text(".events")  # the newest first
        told = [
            "n3 is up",
            "n3 is marked down",
            "n3 is suspected",
            "an operator drains it",
            "tcp://198.18.0.1:80 is defined by",
        ]
        assert "host n3 is unreachable" in events
        places = [events.find(text) for text in told]
        assert -1 not in places, events
        assert places == sorted(places), events
        page.until("live still", lambda: page.text(".connection") == "live", SECONDS)
        assert page.complaints() == []
        assert page.elsewhere(url) == []

        opened(page, f"{url}n3/")  # the page of the node that had died
        assert page.text("[data-field=me]") == "n3"
        page.driver.get("about:blank")  # before the cluster goes
        assert demo.end() == any(line.startswith("  FAIL  ") for line in demo.lines), demo.lines
