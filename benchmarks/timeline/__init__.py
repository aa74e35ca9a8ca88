"""The timeline of a single request, and the node that records it."""
