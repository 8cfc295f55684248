"""Stops with a remedy if this Python cannot run pyminuteman. Old ones run this file, so it uses no newer syntax."""

import sys
import sysconfig

_OLDEST = (3, 14)
_REMEDY = """Install another one beside it, with one of these:
  apt-get install python3.14-venv python3.14-dev       (where the distribution has it)
  uv python install --install-dir /opt/python 3.14     (any system)
Then run make with PYTHON=PATH, or pip in an environment from: PATH -m venv DIRECTORY"""


def require_usable_python() -> None:
    """Exit if it is too old or free-threaded."""
    if sys.version_info < _OLDEST:
        sys.exit(f"pyminuteman needs Python 3.14 or later, and {sys.executable} is 3.{sys.version_info[1]}. {_REMEDY}")
    if sysconfig.get_config_var("Py_GIL_DISABLED"):
        sys.exit(f"pyminuteman needs Python's stable ABI, which the free-threaded {sys.executable} lacks. {_REMEDY}")


if __name__ == "__main__":
    require_usable_python()
