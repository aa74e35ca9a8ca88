"""Real processes whose disks are empty, late, copied or restored. `tests/sim/tier_three` does the same at random."""
