"""A check is refused if its program or its CA file is of no use on this host."""

from pathlib import Path

import pytest
import trustme

from pyminuteman.vips.check_document import read_check
from pyminuteman.vips.check_files import require_files
from pyminuteman.vips.health_check import InvalidHealthCheck


@pytest.mark.parametrize("kind", ["exec", "https"])
def test_a_missing_file_a_directory_and_a_useless_file_are_refused(tmp_path: Path, kind: str) -> None:
    path = tmp_path / "file"
    check = read_check({"kind": kind} | ({"command": [str(path), "word"]} if kind == "exec" else {"ca_file": str(path)}), ())
    for step in (path.mkdir, path.rmdir, path.touch):
        step()
        with pytest.raises(InvalidHealthCheck):
            require_files(check)
    path.write_bytes(trustme.CA().cert_pem.bytes())
    path.chmod(0o700)
    require_files(check)
