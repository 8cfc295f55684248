"""The C modules, the abi3 tag, what lies beside the package, and what is made of the checkout.

Everything else is in pyproject.toml.
"""

import sys
from pathlib import Path

from setuptools import setup
from setuptools.command.build_py import build_py

sys.path.append("tools")
from package_page import description, project_links

# Made by tools/build_backend.py for a wheel; an editable install has none.
manual = Path("build/manual")
shipped = {str(path): str(path.parent.relative_to(manual)) for path in sorted(manual.rglob("*")) if path.is_file()}
shipped |= {
    str(path): str(Path("share/minuteman") / path.parent.relative_to("contrib"))
    for path in sorted(Path("contrib").rglob("*"))
    if path.is_file()
}
# Of pyminuteman.testing, what docs/reference/library.md names and what that imports.
# The rest is for the tests of this repository.
TESTING = {
    "__init__", "fake_kernel", "guest", "guest_init", "guest_processes", "kernel_guest", "network_namespace", "processes",
    "pytest_kernel", "pytest_kernel_conversation", "pytest_kernel_inner", "qemu_guest", "qemu_kernel", "uml_registers",
}  # fmt: skip


class BuildPy(build_py):
    """Leaves out the others."""

    def find_package_modules(self, package: str, package_dir: str) -> list[tuple[str, str, str]]:
        """Package, name and path of each."""
        found = super().find_package_modules(package, package_dir)
        return [one for one in found if package != "pyminuteman.testing" or one[1] in TESTING]


setup(
    long_description=description(Path("README.md").read_text(encoding="utf-8")),
    long_description_content_type="text/markdown",
    project_urls=project_links(),
    cffi_modules=[f"csrc/modules.py:{package}" for package in ("ipvs", "membership", "health")],
    data_files=[(directory, [path]) for path, directory in shipped.items()],
    cmdclass={"build_py": BuildPy},
    options={"bdist_wheel": {"py_limited_api": "cp311"}},
)
