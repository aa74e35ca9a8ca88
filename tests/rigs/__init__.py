"""Equipment that tests and benchmarks share: disks, networks and an S3 server of their own, faults, and gauges."""
