"""The queues of keys behind locks and elections, built with the transactions, watches and leases that clients use."""
