"""Decides which member of which cluster a starting node is, and what it does if its data is missing or refused."""
