"""Tests the statistics of scripts/accounting."""

import math
import unittest

from .accounting import cost
from .change import estimate_change


class CostTest(unittest.TestCase):
    def test_noise_that_all_servers_share_cancels(self) -> None:
        rounds = [{"get": {"off": base, "top": 1.02 * base}} for base in (1.0, 1.4, 0.8, 2.0, 1.1)]
        found = cost(rounds, "get", "top")
        for value in (found.low, found.mean, found.high):
            self.assertAlmostEqual(value, 0.02)

    def test_interval_follows_students_t(self) -> None:
        # The logarithms have the mean 0 and the standard deviation 0.01; t is 2.776 for 4 degrees of freedom.
        found = estimate_change([math.exp(logarithm) for logarithm in (-0.01, -0.01, 0, 0.01, 0.01)])
        self.assertAlmostEqual(found.mean, 0)
        self.assertAlmostEqual(math.log1p(found.high), 2.776 * 0.01 / math.sqrt(5), places=4)
        self.assertAlmostEqual(math.log1p(found.low), -math.log1p(found.high))
