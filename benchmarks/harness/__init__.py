"""What all benchmarks share: the command line, the clusters, measurements of the host, and charts."""
