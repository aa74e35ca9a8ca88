"""A member whose log, certificate files or network paths fail."""
