"""The load generators that several benchmarks use."""
