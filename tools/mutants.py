"""Measures how many small faults the quick tests catch, on a seeded sample of Cosmic Ray's mutants.

Cosmic Ray changes files on disk, so everything happens in a temporary copy of the checkout. Its own sessions list and run every
mutant, which would take days. This script draws a sample, and hands each mutant to Cosmic Ray's worker function.
"""

import argparse
import os
import resource
import shlex
import shutil
import sys
import tempfile
import time
from collections.abc import Iterator
from contextlib import chdir, contextmanager
from itertools import chain
from pathlib import Path
from random import Random

from cosmic_ray import plugins
from cosmic_ray.ast import ast_nodes, get_ast_from_path
from cosmic_ray.mutating import mutate_and_test
from cosmic_ray.testing import run_tests
from cosmic_ray.work_item import MutationSpec, TestOutcome
from parso.tree import NodeOrLeaf

ROOT = Path(__file__).resolve().parents[1]
PACKAGES = ("ipvs", "membership", "kv", "controller", "vips", "health", "sources")
PYTEST = (
    *(sys.executable, "-m", "pytest", "-q", "-x", "--plain", "-m", "not concurrent and (quick or not trio)", "--tb=line"),
    *("-p", "no:schemathesis", "-p", "no:xdist", "-p", "no:cacheprovider"),  # unused here, and slow to load
)
CONTRACTS = ("ipvs", "membership", "kv")
"""These packages have some of their tests in tests/contracts."""
MAX_BYTES = 2 << 30
"""A mutant may allocate without end."""
UNMUTATED_SECONDS = 600.0


def is_annotation(node: NodeOrLeaf) -> bool:
    """Whether a node is part of a type annotation, which no test can see."""
    while (parent := node.parent) is not None:
        before = node.get_previous_sibling()
        if before == "->" or (before == ":" and parent.type in {"tfpdef", "annassign"}):
            return True
        node = parent
    return False


def sample(package: str, count: int, seed: int) -> list[MutationSpec]:
    """Draw mutants at different places of a package. A larger sample of the same seed begins with the smaller one.

    Each place is equally likely. Otherwise arithmetic would fill the sample, because a `+` has eleven mutants and an `and` has
    one.
    """
    rng = Random(f"{seed} {package}")  # noqa: S311 - no secret
    classes = {name: plugins.get_operator(name) for name in sorted(plugins.operator_names())}
    operators = {name: operator() for name, operator in classes.items() if not operator.arguments()}
    modules = {path: list(ast_nodes(get_ast_from_path(path))) for path in sorted(Path("pyminuteman", package).rglob("*.py"))}
    places = [(path, index) for path, nodes in modules.items() for index in range(len(nodes))]
    rng.shuffle(places)
    mutants: list[MutationSpec] = []
    for path, index in places:
        if len(mutants) == count:
            break
        node = modules[path][index]
        choices = [
            (name, *found) for name, operator in operators.items() for found in enumerate(operator.mutation_positions(node))
        ]
        if choices and not is_annotation(node):
            name, number, (start, end) = rng.choice(choices)
            # Cosmic Ray numbers the occurrences of an operator through the whole module.
            earlier = sum(1 for other in modules[path][:index] for _ in operators[name].mutation_positions(other))
            mutants.append(MutationSpec(path, name, earlier + number, start, end))
    return mutants


def files_of(package: str) -> list[Path]:
    """The files with a package's tests."""
    files = sorted(Path("tests", package).rglob("test_*.py"))
    if package in CONTRACTS:
        files += (
            file for file in sorted(Path("tests/contracts").glob("test_*.py")) if f"pyminuteman.{package}" in file.read_text()
        )
    return files


def command(package: str, module: Path) -> str:
    """The command that runs a package's quick tests. Files that are named after the module or import it come first."""
    dotted = ".".join(module.with_suffix("").parts)
    files = files_of(package)
    files.sort(key=lambda file: (module.stem not in file.stem, dotted not in file.read_text()))
    return shlex.join((*PYTEST, *map(str, files)))


@contextmanager
def in_a_copy() -> Iterator[None]:
    """Work in a copy of the checkout. `python -m pytest` imports the package from the working directory."""
    with tempfile.TemporaryDirectory(prefix="mutants-") as directory, chdir(directory):
        shutil.copytree(ROOT / "pyminuteman", "pyminuteman")
        shutil.copytree(ROOT / "tests", "tests")
        shutil.copy(ROOT / "pyproject.toml", ".")
        for other in ("benchmarks", "contrib", "csrc", "docs", "examples", "tools"):  # some tests read them
            Path(other).symlink_to(ROOT / other)
        yield


def time_limit(package: str) -> float:
    """Run the tests without a mutant, and return the seconds after which a mutant counts as an endless loop."""
    began = time.perf_counter()
    outcome, output = run_tests(shlex.join((*PYTEST, *map(str, files_of(package)))), UNMUTATED_SECONDS)
    if outcome is not TestOutcome.SURVIVED:
        sys.exit(f"{output}\nThe quick tests of {package} fail without a mutant, so nothing can be measured.")
    return 3 * (time.perf_counter() - began) + 10


def is_caught(package: str, number: int, mutant: MutationSpec, seconds: float) -> bool:
    """Test one mutant. Print the outcome, and the diff of a survivor."""
    result = mutate_and_test([mutant], command(package, mutant.module_path), seconds)
    where = f"{package}:{number} {mutant.module_path}:{mutant.start_pos[0]}"
    if result.test_outcome not in {TestOutcome.KILLED, TestOutcome.SURVIVED}:
        sys.exit(f"{result.output}\nCosmic Ray could not test {where}.")
    if result.test_outcome is TestOutcome.KILLED:
        say(f"{'timed out' if result.output == 'timeout' else 'caught':9} {where}")
        return True
    say(f"SURVIVED  {where}", *(f"    {line}" for line in result.diff.splitlines()[4:]))  # without the diff's header
    return False


def say(*lines: str) -> None:
    """Print at once, because a run takes long."""
    print(*lines, sep="\n", flush=True)  # noqa: T201


def main() -> None:
    """Test the sample, and print the share that was caught in each package."""
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--sample", type=int, default=25, help="the number of mutants in each package (default: 25)")
    parser.add_argument("--seed", type=int, default=0, help="the same seed and source give the same mutants (default: 0)")
    parser.add_argument("--only", nargs="+", metavar="NAME", help="test only these packages or mutants, such as: vips health:7")
    arguments = parser.parse_args()
    if arguments.sample < 1:
        parser.error("--sample must be at least 1")
    known = {*PACKAGES, *(f"{package}:{number + 1}" for package in PACKAGES for number in range(arguments.sample))}
    only = set(arguments.only or PACKAGES)
    if unknown := only - known:
        parser.error(f"not in the sample: {', '.join(sorted(unknown))}. The packages are {', '.join(PACKAGES)}.")

    os.environ["HYPOTHESIS_PROFILE"] = "quick"
    resource.setrlimit(resource.RLIMIT_DATA, (MAX_BYTES, resource.getrlimit(resource.RLIMIT_DATA)[1]))
    caught: dict[str, list[bool]] = {}
    with in_a_copy():
        for package in PACKAGES:
            if not any(name.partition(":")[0] == package for name in only):
                continue
            seconds = time_limit(package)
            caught[package] = [
                is_caught(package, number, mutant, seconds)
                for number, mutant in enumerate(sample(package, arguments.sample, arguments.seed), 1)
                if only & {package, f"{package}:{number}"}
            ]
    say("")
    caught["total"] = list(chain.from_iterable(caught.values()))
    for name, results in caught.items():
        say(f"{name:10} {sum(results):4} of {len(results):4} caught ({sum(results) / max(1, len(results)):.0%})")


if __name__ == "__main__":
    main()
