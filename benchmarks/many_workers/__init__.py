"""Many workers on one queue, lock or semaphore: `python -m benchmarks.job_queue --many all`."""
