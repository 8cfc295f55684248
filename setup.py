"""The C modules, the abi3 tag, and what lies beside the package.

Everything else is in pyproject.toml.
"""

import os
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


def without_run_paths(command: list[str]) -> list[str]:
    """The linker's command without ``-rpath``, in any spelling of ld(1) and gcc(1)."""
    single = []  # It has one word for each argument of ld.
    words = iter(command)
    for word in words:
        if word == "-Xlinker":
            single.append(f"-Wl,{next(words)}")
        elif word.startswith("-Wl,"):
            single += [f"-Wl,{argument}" for argument in word.split(",")[1:]]
        else:
            single.append(word)
    kept = []
    words = iter(single)
    for word in words:
        if word in {"-Wl,-rpath", "-Wl,--rpath", "-Wl,-R"}:
            next(words)  # the directory
        elif not word.startswith(("-Wl,-rpath=", "-Wl,--rpath=", "-Wl,-R")):
            kept.append(word)
    return kept


class BuildExt(build_ext):
    """Keeps the builder's directories out of the modules, and says what to install when the compiler fails."""

    def build_extensions(self) -> None:
        # The Pythons of conda and pyenv link with their own directory as RUNPATH. Every host that gets the modules would
        # look for libraries there first, whoever owns that directory on that host.
        self.compiler.linker_so = without_run_paths(self.compiler.linker_so)
        os.environ.pop("LD_RUN_PATH", None)  # ld takes this when it has no -rpath.
        for extension in self.extensions:
            extension.depends.append("setup.py")  # A module in build/ may have been linked in another way.
        try:
            super().build_extensions()
        except CCompilerError as error:
            # All packages are named at once, because the compiler names only the first header that it misses.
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
