"""What an index shows of the project."""

import pytest

from tests.packaging.conftest import ROOT

pytestmark = pytest.mark.dev_tools


@pytest.fixture(autouse=True)
def _tools(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.syspath_prepend(str(ROOT / "tools"))


def test_links_and_pictures_of_the_repository_are_left_out() -> None:
    from package_page import description  # noqa: PLC0415

    text = (
        "# x\n\n![a picture](docs/x.svg)\n\nSee [how](docs/x.md) ([why](y.md)) and [trio](https://trio.example/).\n\n"
        "## How fast\n"
    )
    page = description(text)
    assert page.startswith("# x\n\nSee how and [trio](https://trio.example/).\n\n## Manual\n")
    assert "fast" not in page


@pytest.mark.parametrize(
    ("remote", "address"),
    [
        ("https://name:token@git.example:8443/us/pyminuteman.git", "https://git.example:8443/us/pyminuteman"),
        ("git@git.example:us/pyminuteman.git", "https://git.example/us/pyminuteman"),
        ("ssh://git@git.example/us/pyminuteman", "https://git.example/us/pyminuteman"),
        ("/srv/git/pyminuteman", None),
        ("", None),
    ],
)
def test_the_project_is_where_it_was_cloned_from(remote: str, address: str | None) -> None:
    from package_page import links  # noqa: PLC0415

    assert links(remote) == ({"Repository": address} if address else {})
