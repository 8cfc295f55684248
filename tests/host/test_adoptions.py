"""The record of adopted services that are not masqueraded."""

from pathlib import Path

from pyminuteman.host.adoptions import FILE_NAME, Adoptions
from pyminuteman.ipvs import ServiceKey

WEB, API, NEW = (ServiceKey.tcp("192.0.2.10", port) for port in (80, 81, 82))


def test_a_decision_is_made_once_and_lasts_until_the_service_is_removed(tmp_path: Path) -> None:
    Adoptions(tmp_path).adopt([WEB, API])
    assert Adoptions(tmp_path).decide([WEB, API, NEW], lambda key: key != API) == {WEB}
    later = Adoptions(tmp_path)
    assert later.decide([WEB, API, NEW], lambda key: key != WEB) == {WEB}
    later.release([WEB])
    assert Adoptions(tmp_path).decide([WEB], lambda _: True) == set()


def test_a_file_that_cannot_be_read_or_written_is_reported(tmp_path: Path) -> None:
    (tmp_path / FILE_NAME).write_text("[]")
    assert [(step.ok, "is damaged" in step.reason) for step in Adoptions(tmp_path).status()] == [(False, True)]
    (tmp_path / "file").touch()
    unwritable = Adoptions(tmp_path / "file")
    unwritable.adopt([WEB])
    assert unwritable.decide([WEB], lambda _: True) == {WEB}
    assert [(step.ok, "cannot be written" in step.reason) for step in unwritable.status()] == [(False, True)]
