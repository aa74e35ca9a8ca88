"""Real processes whose disks are empty, late, copied or restored. `tests/sim/infrastructure` does the same at random."""
