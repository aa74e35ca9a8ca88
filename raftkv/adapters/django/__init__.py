"""Backends for Django."""
