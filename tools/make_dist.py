"""Writes a release: the source distribution, a wheel that carries the libraries it is linked with, and the Debian package.

The wheel runs on every Linux of this machine's architecture whose C library is not older than this one's ABI; its name says
which.
"""

import argparse
import os
import subprocess
import sys
import tempfile
from pathlib import Path
from typing import Final

import make_deb

ROOT: Final = Path(__file__).resolve().parents[1]


def write(directory: Path, *options: str) -> list[Path]:
    """Write all three, and return where they are. ``options`` are those of ``python -m build``."""
    directory.mkdir(parents=True, exist_ok=True)
    with tempfile.TemporaryDirectory() as scratch:
        # The wheel is made of the source distribution, so that one is known to be complete.
        _run("build", *options, f"--outdir={scratch}", str(ROOT))
        (source,), (wheel,) = Path(scratch).glob("*.tar.gz"), Path(scratch).glob("*.whl")
        _run("auditwheel", "repair", f"--wheel-dir={directory}", str(wheel))
        package = make_deb.build(wheel, directory)
        moved = directory / source.name
        moved.write_bytes(source.read_bytes())
    (repaired,) = directory.glob("*.whl")
    return [moved, repaired, package]


def _run(*words: str) -> None:
    # auditwheel looks for patchelf on the path.
    environment = os.environ | {"PATH": f"{Path(sys.executable).parent}:{os.environ['PATH']}"}
    done = subprocess.run([sys.executable, "-m", *words], capture_output=True, text=True, check=False, env=environment)
    if done.returncode:
        sys.exit(f"make_dist: {words[0]} failed\n{done.stdout[-3000:]}{done.stderr[-3000:]}")


if __name__ == "__main__":
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("directory", type=Path)
    parser.add_argument("--no-isolation", action="store_true", help="build with what is installed here")
    options = parser.parse_args()
    for path in write(options.directory, *["--no-isolation"] * options.no_isolation):
        sys.stdout.write(f"{path}\n")
