"""The proofs of the continuous backup: what it loses and what it costs."""
