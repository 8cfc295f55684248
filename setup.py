"""The C modules, the abi3 tag, and what lies beside the package.

Everything else is in pyproject.toml.
"""

import sys
from pathlib import Path

from setuptools import setup
from setuptools.command.build_ext import build_ext
from setuptools.errors import CCompilerError

sys.path.append("tools")
from package_page import description, project_links
from python_version import require_usable_python

require_usable_python()  # pip runs this file before it looks at requires-python

# Made by tools/build_backend.py for a wheel; an editable install has none.
manual = Path("build/manual")
shipped = {str(path): str(path.parent.relative_to(manual)) for path in sorted(manual.rglob("*")) if path.is_file()}
shipped |= {
    str(path): str(Path("share/minuteman") / path.parent.relative_to("contrib"))
    for path in sorted(Path("contrib").rglob("*"))
    if path.is_file()
}


class BuildExt(build_ext):
    """Says what to install when the compiler fails."""

    def build_extensions(self) -> None:
        """Name all packages at once, because the compiler names only the first header that it misses."""
        try:
            super().build_extensions()
        except CCompilerError as error:
            # Only a distribution's Python has its headers in another package.
            python = f" python3.{sys.version_info.minor}-dev" if sys.base_prefix == "/usr" else ""
            sys.exit(
                f"{error}\nBuilding pyminuteman needs Linux, a C compiler and some headers. As root, run one of these:\n"
                f"  apt-get install gcc libc6-dev libnl-3-dev libnl-genl-3-dev libssl-dev{python}\n"
                f"  dnf install gcc libnl3-devel openssl-devel{python.replace('-dev', '-devel')}"
            )


setup(
    long_description=description(Path("README.md").read_text(encoding="utf-8")),
    long_description_content_type="text/markdown",
    project_urls=project_links(),
    cffi_modules=[f"csrc/modules.py:{package}" for package in ("ipvs", "membership", "health")],
    data_files=[(directory, [path]) for path, directory in shipped.items()],
    cmdclass={"build_ext": BuildExt},
    options={"bdist_wheel": {"py_limited_api": "cp314"}},
)
