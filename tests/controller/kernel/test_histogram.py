from pyminuteman.controller.kernel.histogram import SYNC_BOUNDS, Histogram


def test_a_value_is_counted_at_the_first_bound_that_it_does_not_exceed() -> None:
    none = times = Histogram.of([0.1, 1.0])
    for value in (0.05, 0.1, 0.5, 7.0):
        times = times.with_value(value)
    assert (times.bounds, times.counts, times.sum) == ((0.1, 1.0), (2, 1, 1), 7.65)
    assert none == Histogram((0.1, 1.0), (0, 0, 0)), "who has it in hand keeps what he was given"


def test_syncs_are_counted_as_kube_proxy_counts_them() -> None:
    assert (len(SYNC_BOUNDS), SYNC_BOUNDS[0], SYNC_BOUNDS[-1]) == (15, 0.001, 16.384)
