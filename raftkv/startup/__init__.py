"""The start of a member."""
