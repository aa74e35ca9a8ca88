"""Clusters with a secret, their logins, and the rule for open ports."""
