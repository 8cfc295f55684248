"""What is done to a plan between the comparison and its report.

- ``step`` is the result of a comparison, and ``one_destination`` makes the smallest one. ``shrinkage`` measures its loss.
- ``weight_zero`` and ``spread`` order the operations, and ``settling`` resolves their races with other writers.
- ``twin_rows`` derives the service that joins several ports.
"""
