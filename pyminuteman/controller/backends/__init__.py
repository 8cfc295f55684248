"""Which backends work: checks, probes, and what other nodes report.

- ``steering`` takes the one step from ``knowledge`` to a ``decision``, and ``states`` holds the decision that is in force.
- ``evidence/`` is what has been seen. ``checks/`` and ``probes/`` say what to ask, and ``watchers/`` look between decisions.
- ``grading/`` gathers the evidence on each backend, and ``rule`` grades it as doubt or proof.
- ``owners`` and ``reachability`` say which host has an address, and whether that host is heard.
"""
